//! Single cases: exact amounts, refusals and formats.

use super::disk::{Memory, ROTTEN};
use super::exhaustive::{after, cold};
use super::world::Event::{
    self, Backup, Blackout, Clean, Compare, Failover, Flush, GoAlone, LoseLink, Rot, Sweep, Verify, Write,
};
use super::world::World;
use crate::{Error, Findings, Header, Primary, Regions, Replica, Reply, Request, STATE_BYTES, Status};

fn status(world: &World) -> Status {
    world.nodes[world.binding.primary].helper.as_ref().unwrap().primary.status()
}

/// Returns the answer of a primary on `own` to a replica with `theirs`.
fn greet(own: &Memory, theirs: &Header) -> Result<(), Error<()>> {
    let mut disk = own.clone();
    let mut primary = Primary::open(&mut disk, own.header.clone(), 0).unwrap();
    primary.link(99);
    primary.receive(&mut disk, Replica::new(theirs.clone()).1, &mut |_| {}).map_err(|error| match error {
        Error::Ahead => Error::Ahead,
        Error::Unknown => Error::Unknown,
        other => panic!("{other:?}"),
    })
}

#[test]
fn only_marked_regions_are_sent_after_a_power_cut_of_both() {
    let mut world = after(&[]);
    // The rot shows whether the other region is compared.
    world.apply(1, Rot, &mut |_| 1).unwrap();
    for event in [Write, Flush, Blackout] {
        world.force(0, event).unwrap();
    }
    world.settle().unwrap();
    assert_eq!((status(&world).resent_bytes, status(&world).repaired_bytes), (1, 0));
    world.heal().unwrap();
    assert_eq!((status(&world).resent_bytes, status(&world).repaired_bytes), (1, 1));
}

#[test]
fn restored_primary_does_not_overwrite_its_replica() {
    let idle = [(0, Backup), (0, Write), (0, Flush), (0, Clean), (0, Clean)];
    let busy = [(0, Backup), (0, Write), (0, Clean), (0, Write), (0, Clean)];
    for events in [idle, busy] {
        let world = after(&events);
        assert_eq!(greet(world.nodes[0].backup.as_ref().unwrap(), &world.nodes[1].disk.header), Err(Error::Ahead));
    }
}

#[test]
fn unknown_replica_is_refused_unless_the_primary_is_alone() {
    let mut disk = after(&[]).nodes.remove(0).disk;
    assert_eq!(greet(&disk, &Header::default()), Err(Error::Unknown));
    disk.header.is_alone = true;
    assert_eq!(greet(&disk, &Header::default()), Ok(()));
}

#[test]
fn idle_volume_changes_no_disk() {
    let mut world = after(&[(0, Write), (0, Clean), (0, Clean)]);
    assert_eq!(world.interrupt(0, Clean, 0, &mut |_| 0), Ok(false));
    assert!(!world.allows(1, Event::Request));

    let mut world = cold();
    world.nodes[1].disk.fuse = Some(0);
    for event in [Verify, Compare] {
        world.force(0, event).and_then(|()| world.settle()).unwrap();
        assert_eq!(status(&world).resent_bytes, 0);
    }
    assert!(world.nodes[1].disk.fuse.is_some() && world.caught_up(0) == Some(1));
}

fn first_bytes(world: &World) -> [u8; 2] {
    [0, 1].map(|at| world.nodes[at].disk.bytes[0])
}

fn is_anything_set_aside(world: &World) -> bool {
    world.nodes.iter().any(|node| node.disk.set_aside.0 != [0; _])
}

#[test]
fn the_good_side_of_cold_data_wins_also_after_a_failover() {
    let mut swapped = cold();
    swapped.force(1, Failover).and_then(|()| swapped.settle()).unwrap();
    for start in [cold(), swapped] {
        for at in [0, 1] {
            let mut world = start.clone();
            world.force(at, Rot).and_then(|()| world.heal()).unwrap();
            assert_eq!((first_bytes(&world), is_anything_set_aside(&world)), ([1, 1], false));
            let is_primary = at == world.binding.primary;
            let findings = Findings { healed_bytes: is_primary.into(), ..Findings::default() };
            let status = status(&world);
            assert_eq!((status.findings, status.repaired_bytes), (Some(findings), (!is_primary).into()));
        }
    }
}

#[test]
fn a_difference_without_a_checksum_keeps_both_versions() {
    let mut world = after(&[(0, Write), (0, Flush)]);
    world.force(0, Rot).and_then(|()| world.heal()).unwrap();
    assert_eq!((first_bytes(&world), world.nodes[1].disk.set_aside.0[0]), ([ROTTEN; 2], 1 << 1));
    assert_eq!(status(&world).findings, Some(Findings { undecided_bytes: 1, ..Findings::default() }));
}

#[test]
fn a_replica_saves_nothing_that_it_is_known_to_have_missed() {
    let mut world = cold();
    world.force(0, LoseLink).unwrap();
    world.apply(0, GoAlone, &mut |_| 0).unwrap();
    world.force(0, Write).and_then(|()| world.settle()).unwrap();
    assert_eq!((first_bytes(&world), is_anything_set_aside(&world)), ([2, 2], false));
}

#[test]
fn damage_that_reaches_a_new_replica_is_reported() {
    let mut world = cold();
    world.force(0, Rot).unwrap();
    world.force(1, Event::Replace).and_then(|()| world.settle()).unwrap();
    assert_eq!(first_bytes(&world), [ROTTEN; 2]);
    assert_eq!(status(&world).findings, Some(Findings { lost_bytes: 1, ..Findings::default() }));
}

#[test]
fn a_replica_of_level_10_is_overwritten_only_where_it_is_known_to_be_wrong() {
    let hot = after(&[(0, Write), (0, Flush)]);
    // The world, the node that rots, and whether the replica then differs from what the primary expects.
    for (mut world, at, differs, repaired) in [(cold(), 1, true, 1), (cold(), 0, false, 0), (hot, 0, true, 0)] {
        [(at, Rot), (0, Compare), (0, Sweep)].into_iter().for_each(|(at, event)| world.force(at, event).unwrap());
        let node = &mut world.nodes[0];
        let primary = &mut node.helper.as_mut().unwrap().primary;
        let send = &mut |request: Request<'_>| assert!(!matches!(request, Request::Fetch(_)));
        primary.receive(&mut node.disk, Reply::Compared(0, differs.into(), None), send).unwrap();
        let status = primary.status();
        assert_eq!((status.repaired_bytes, status.findings.unwrap().unrepaired_bytes), (repaired, 1 - repaired));
    }
}

#[test]
fn a_build_of_level_10_reads_the_longer_comparison() {
    #[derive(Debug, PartialEq, minicbor::Decode)]
    enum Released {
        #[n(5)]
        Compare(#[n(0)] u64, #[n(1)] Vec<[u8; 16]>),
    }
    let bytes = minicbor::to_vec(Request::Compare(3, vec![[9; 16]], Some(1))).unwrap();
    assert_eq!(minicbor::decode::<Released>(&bytes).unwrap(), Released::Compare(3, vec![[9; 16]]));
}

#[test]
fn replica_refuses_requests_out_of_order_or_range() {
    let begin = Request::Begin { pair: 1, epoch: 0, generation: 0, length: 4, is_torn: true, is_unlimited: false };
    let (mut replica, mut disk) = (Replica::new(Header::default()).0, Memory::new(Header::default()));
    assert!(matches!(replica.handle(&mut disk, Request::Flush(1, Some(1))), Err(Error::Unexpected)));
    replica.handle(&mut disk, begin.clone()).unwrap();
    let beyond = [
        Request::Write(4, &[1]),
        Request::Discard(1, u64::MAX),
        Request::Compare(2, Vec::new(), None),
        Request::Fetch(4),
    ];
    for request in beyond.into_iter().chain([begin, Request::Grow(3)]) {
        assert!(matches!(replica.handle(&mut disk, request.clone()), Err(Error::Unexpected)), "{request:?}");
    }
}

#[test]
fn primary_refuses_answers_that_it_did_not_ask_for() {
    let mut node = after(&[]).nodes.remove(0);
    let mut primary = node.helper.unwrap().primary;
    for reply in [
        Reply::Flushed(u64::MAX),
        Reply::Compared(0, 1, None),
        Reply::Fetched(0, vec![1]),
        Replica::new(Header::default()).1,
    ] {
        assert!(matches!(primary.receive(&mut node.disk, reply, &mut |_| {}), Err(Error::Unexpected)));
    }
    assert!(matches!(primary.write(&mut node.disk, 4, &[1], &mut |_| {}), Err(Error::Unexpected)));
}

#[test]
fn header_fits_a_sector_and_any_damage_is_noticed() {
    let (length, pair, epoch, generation, compared_at) = (u64::MAX, u64::MAX, u64::MAX, u32::MAX, i64::MIN);
    let (is_alone, is_torn, is_unlimited, dirty) = (true, true, true, Regions::default());
    let checksums = Some(u64::MAX);
    let header = Header {
        length,
        pair,
        epoch,
        generation,
        is_alone,
        is_torn,
        is_unlimited,
        compared_at,
        checksums,
        is_unrecorded: true,
        is_checkpoint: true,
        dirty,
    };
    let sector = header.encode();
    assert_eq!((sector.len(), Header::decode(&sector)), (STATE_BYTES, Some(header)));
    for at in 0..sector.len() {
        let mut damaged = sector.clone();
        damaged[at] ^= 1;
        assert_eq!(Header::decode(&damaged), None);
    }
}
