//! Tests of bootstrap from intact and damaged data directories.

use skein_auth::trust::{JoinRequest, Token, TokenId};

use skein_config::Settings;
use skein_disk::MemoryFiles;

use super::*;

const WALL: Wall = Wall(1_800_000_000_000_000);

fn config(name: &str) -> Config {
    Settings { node_name: Some(name.into()), ..Settings::default() }.complete("host").unwrap()
}

fn start(files: &mut MemoryFiles, name: &str) -> BootState {
    load(files, &config(name), WALL).unwrap()
}

fn vote(files: &MemoryFiles) -> Ballot {
    checksummed::read::<Vote>(files, VOTE).unwrap().unwrap().ballot.unwrap()
}

fn members(boot: &BootState) -> Members {
    Members::of(boot.cluster, boot.registers.values().map(|r| r.value.as_slice()))
}

/// Joins a new machine to the cluster of `first` and returns its files.
fn join(first: &BootState, name: &str) -> MemoryFiles {
    let mut files = MemoryFiles::default();
    let key = joining_key(&mut files, first.cluster, KeyStorage::File).unwrap();
    let token = Token {
        cluster: first.cluster,
        issuer: first.node_id(),
        id: TokenId([1; 16]),
        expires: Wall(i64::MAX),
        addresses: Vec::new(),
        role: Default::default(),
        from: None,
    };
    let request =
        JoinRequest { token: token.text(&first.key), id: id_of(&key), name: name.into(), level: 1, address: None };
    let member = members(first).admit(&first.settings, &request, first.node_id(), WALL).unwrap().sign(&first.key);
    let founder = first.registers.values().next().unwrap().value.clone();
    let admission = Admission { members: vec![founder, member.clone()], member, settings: first.settings.clone() };
    let ca = first.identity.ca_cert.clone();
    let seeds = vec!["192.0.2.1:7443".parse().unwrap()];
    let joined = Joined {
        key,
        key_in: KeyStorage::File,
        admission,
        ca_cert: ca,
        ca_key: None,
        witness: false,
        seeds,
        advertised_seeds: Vec::new(),
    };
    assert_eq!(save_membership(&mut files, first.cluster, joined).unwrap().tag, 2);
    files
}

#[test]
fn first_node_is_member_and_sole_voter() {
    let mut files = MemoryFiles::default();
    let first = start(&mut files, "n1");
    let ballot = first.vote.ballot.clone().unwrap();
    assert!(first.fresh && ballot.voters.only(&first.node_id()));
    assert!(members(&first).named("n1").unwrap().is_founder());
}

#[test]
fn a_first_member_is_a_witness_from_the_start_or_never() {
    let (mut files, mut witness) = (MemoryFiles::default(), Config { witness: true, ..config("n1") });
    load(&mut files, &witness, WALL).unwrap();
    assert!(start(&mut files, "n1").identity.witness && adopt(&files, &mut witness).is_ok());
    let mut files = MemoryFiles::default();
    start(&mut files, "n1");
    assert!(matches!(adopt(&files, &mut witness), Err(BootstrapError::NotAWitness(_))));
}

#[test]
fn start_on_full_disk_leaves_vote_unsaved() {
    let mut files = MemoryFiles::default();
    let first = start(&mut files, "n1");
    assert!(!first.vote_unsaved);
    files.fail_after(0);
    let second = start(&mut files, "n1");
    assert!(second.vote_unsaved && second.vote.incarnation > first.vote.incarnation);
    assert_eq!((second.node_id(), second.vote.ballot), (first.node_id(), first.vote.ballot.clone()));
    files.repair();
    let third = start(&mut files, "n1");
    assert!(!third.vote_unsaved && third.vote.incarnation > first.vote.incarnation);
    let empty = MemoryFiles::default();
    empty.fail_after(0);
    assert!(load(&mut empty.clone(), &config("n1"), WALL).is_err(), "no cluster is created on a full disk");
}

#[test]
fn incarnations_differ_after_disk_rollback_and_clock_reset() {
    let mut files = MemoryFiles::default();
    start(&mut files, "n1");
    let mut copy = files.copy();
    let runs = [start(&mut files, "n1"), start(&mut copy, "n1")].map(|boot| boot.vote.incarnation);
    assert_ne!(runs[0], runs[1]);
}

#[test]
fn a_restart_keeps_the_identity_and_raises_the_incarnation() {
    let mut files = MemoryFiles::default();
    let first = start(&mut files, "n1");
    files.crash(0);
    let second = start(&mut files, "n1");
    assert!(first.fresh && !second.fresh);
    assert_eq!(first.node_id(), second.node_id());
    assert_eq!(first.identity.ca_cert, second.identity.ca_cert);
    assert_eq!(first.registers, second.registers);
    assert!(second.vote.incarnation > first.vote.incarnation, "even though the clock has not advanced");
}

#[test]
fn crash_during_cluster_creation_is_recoverable() {
    for point in 0..60 {
        let mut files = MemoryFiles::default();
        files.fail_after(point);
        let done = load(&mut files, &config("n1"), WALL).is_ok();
        files.crash(0);
        files.repair();
        let again = start(&mut files, "n1");
        assert!(vote(&files).voters.only(&again.node_id()), "point {point}");
        assert_eq!(members(&again).iter().count(), 1, "point {point}");
        if done {
            return;
        }
    }
    panic!("cluster creation takes more than 60 steps");
}

#[test]
fn single_node_release_dir_becomes_one_member_cluster() {
    let mut files = MemoryFiles::default();
    let ca = Ca::new(KeyPair::generate().unwrap(), "skein", WALL).unwrap();
    let key = SigningKey::from_bytes(&[7; 32]);
    let identity = serde_json::json!({
        "key": hex::encode(key.to_bytes()), "name": "n1", "cluster": ClusterId::created_by(id_of(&key)).to_string(),
        "tag": 1, "pod_range": "10.240.0.0/24", "service_range": "10.96.0.0/16",
        "authority_key": ca.key_pem(), "authority": ca.pem(),
    });
    checksummed::write(&mut files, IDENTITY, &identity).unwrap();
    checksummed::write(&mut files, VOTE, &serde_json::json!({"term": 41, "incarnation": 41})).unwrap();
    adopt(&files, &mut config("n1")).unwrap();
    assert_eq!(cluster_in(&files).unwrap(), Some(ClusterId::created_by(id_of(&key))));
    let first = start(&mut files, "n1");
    let ballot = first.vote.ballot.clone().unwrap();
    assert_eq!(ballot.term, Term(41));
    assert!(first.vote.incarnation > 42);
    assert!(first.identity.ca_key.is_some() && ballot.voters.only(&first.node_id()));
    assert_eq!(members(&first).named("n1").unwrap().pod_range, "10.240.0.0/24".parse().unwrap());
    files.crash(0);
    assert_eq!(start(&mut files, "n1").registers, first.registers);
}

#[test]
fn conflicting_setting_is_rejected_naming_both_values() {
    let mut files = MemoryFiles::default();
    start(&mut files, "n1");
    let why = adopt(&files, &mut config("n2")).unwrap_err().to_string();
    assert!(why.contains("n1") && why.contains("n2"), "{why}");
    let range = |pods: &str| Settings { pods: Some(pods.parse().unwrap()), ..Settings::default() };
    let why = adopt(&files, &mut range("10.0.0.0/12").complete("n1").unwrap()).unwrap_err().to_string();
    assert!(why.contains("10.240.0.0/12") && why.contains("10.0.0.0/12"), "{why}");
}

#[test]
fn unset_settings_come_from_data_dir() {
    let mut files = MemoryFiles::default();
    let wide = Settings { pods: Some("10.128.0.0/10".parse().unwrap()), ..Settings::default() };
    load(&mut files, &wide.complete("n1").unwrap(), WALL).unwrap();
    let mut renamed = Settings::default().complete("renamed").unwrap();
    adopt(&files, &mut renamed).unwrap();
    assert_eq!((renamed.node_name.as_str(), renamed.pods.to_string().as_str()), ("n1", "10.128.0.0/10"));
}

#[test]
fn suffixed_name_matches_requested_name() {
    assert!(is_name_for("n1-2", "n1") && is_name_for("n1", "n1"));
    assert!(!is_name_for("n1-b", "n1") && !is_name_for("n12", "n1") && !is_name_for("n1", "n1-2"));
}

#[test]
fn sole_voter_jumps_terms_after_losing_vote() {
    for lose in [
        |files: &mut MemoryFiles| assert!(files.damage(VOTE, 40)),
        |files: &mut MemoryFiles| files.remove(VOTE).unwrap(),
    ] {
        let mut files = MemoryFiles::default();
        let first = start(&mut files, "n1");
        lose(&mut files);
        let second = start(&mut files, "n1");
        let ballot = second.vote.ballot.clone().unwrap();
        assert!(ballot.term > Term(1 << 19) && ballot.voters.only(&second.node_id()));
        assert!(second.vote.incarnation > first.vote.incarnation);
    }
}

#[test]
fn voter_with_peers_stops_voting_after_losing_state() {
    for lost in [VOTE, REGISTERS] {
        let mut files = MemoryFiles::default();
        let first = start(&mut files, "n1");
        let voters = Voters {
            term: Term(3),
            version: 2,
            members: [first.node_id(), NodeId([1; 32])].into(),
            ..Voters::default()
        };
        let ballot = Ballot { term: Term(3), voters: voters.clone(), ..Ballot::default() };
        checksummed::write(&mut files, VOTE, &Vote { ballot: Some(ballot), ..first.vote }).unwrap();
        checksummed::write(&mut files, REGISTERS, &Registry { voters, registers: first.registers.clone() }).unwrap();
        files.damage(lost, 40);
        let _ = files.remove(REGISTERS_COPY);
        let second = start(&mut files, "n1");
        let ballot = second.vote.ballot.clone().unwrap();
        assert!(ballot.voters.members.is_empty() && ballot.seat != 0, "{lost}");
        assert_eq!(members(&second).iter().count(), 1, "{lost}");
    }
}

#[test]
fn joined_node_stays_non_voter_across_restarts() {
    let first = start(&mut MemoryFiles::default(), "n1");
    let mut files = join(&first, "n1");
    assert!(files.read(JOINING).is_err());
    let mut config = Settings::default().complete("whatever").unwrap();
    adopt(&files, &mut config).unwrap();
    assert_eq!(cluster_in(&files).unwrap(), Some(first.cluster));
    let mut before = WALL.millis() as u64 - 1;
    for _ in 0..2 {
        files.crash(0);
        let second = load(&mut files, &config, WALL).unwrap();
        assert_eq!(second.identity.name, "n1-2");
        assert!(second.vote.incarnation > before);
        before = second.vote.incarnation;
        assert_eq!(second.vote.ballot, Some(Ballot::default()));
        assert_eq!(members(&second).iter().count(), 2);
        assert!(second.identity.ca_key.is_none() && !second.fresh);
        assert_eq!(second.identity.chain.len(), 2);
    }
}

#[test]
fn retried_join_reuses_key() {
    let (here, there) = (ClusterId([1; 32]), ClusterId([2; 32]));
    let mut files = MemoryFiles::default();
    let key = joining_key(&mut files, here, KeyStorage::File).unwrap();
    files.crash(0);
    assert_eq!(joining_key(&mut files, here, KeyStorage::File).unwrap().to_bytes(), key.to_bytes());
    assert_ne!(joining_key(&mut files, there, KeyStorage::File).unwrap().to_bytes(), key.to_bytes());
}

#[test]
fn rejects_admission_for_another_machine() {
    let first = start(&mut MemoryFiles::default(), "n1");
    let record = first.registers.values().next().unwrap().value.clone();
    let admission = Admission { member: record.clone(), members: vec![record], settings: first.settings.clone() };
    let mut files = MemoryFiles::default();
    let key = joining_key(&mut files, first.cluster, KeyStorage::File).unwrap();
    let ca = first.identity.ca_cert.clone();
    let joined = Joined {
        key,
        key_in: KeyStorage::File,
        admission,
        ca_cert: ca,
        ca_key: None,
        witness: false,
        seeds: Vec::new(),
        advertised_seeds: Vec::new(),
    };
    assert!(matches!(save_membership(&mut files, first.cluster, joined), Err(BootstrapError::NoMembership)));
    assert!(files.read(IDENTITY).is_err());
}

#[test]
fn explicit_ranges_must_match_cluster() {
    let settings = ClusterSettings { pods: "10.0.0.0/12".parse().unwrap(), services: "10.96.0.0/16".parse().unwrap() };
    assert_eq!(check_ranges(&config("n1"), &settings), Ok(()));
    let other = Settings { pods: Some("10.240.0.0/12".parse().unwrap()), ..Settings::default() };
    let why = check_ranges(&other.complete("n1").unwrap(), &settings).unwrap_err();
    assert!(why.contains("10.0.0.0/12") && why.contains("10.240.0.0/12"), "{why}");
}

#[test]
fn stale_vote_file_does_not_reuse_incarnation() {
    let mut files = MemoryFiles::default();
    start(&mut files, "n1");
    let copy = files.copy();
    let later = Wall(WALL.0 + 60_000_000);
    let run = load(&mut files, &config("n1"), later).unwrap().vote.incarnation;
    let latest = Wall(WALL.0 + 120_000_000);
    let restored = load(&mut copy.clone(), &config("n1"), latest).unwrap().vote.incarnation;
    assert!(restored > run);
}

#[test]
fn registers_are_read_from_their_copy() {
    let mut files = MemoryFiles::default();
    let first = start(&mut files, "n1");
    let registry: Registry = checksummed::read(&files, REGISTERS).unwrap().unwrap();
    checksummed::write(&mut files, REGISTERS_COPY, &registry).unwrap();
    files.damage(REGISTERS, 40);
    assert_eq!(start(&mut files, "n1").registers, first.registers);
}

#[test]
fn first_node_recovers_from_wal_if_sole_author() {
    let lose = |files: &mut MemoryFiles| [VOTE, REGISTERS].map(|name| files.remove(name).unwrap());
    let mut files = MemoryFiles::default();
    start(&mut files, "n1");
    lose(&mut files);
    let evidence = |_| Some(SoleAuthor { term: Term(77) });
    let second = load_with_recovery(&mut files, &config("n1"), WALL, &evidence).unwrap();
    let ballot = second.vote.ballot.clone().unwrap();
    assert!(ballot.term > Term(77) && ballot.voters.only(&second.node_id()));
    assert_eq!(members(&second).iter().count(), 1);
    let mut files = MemoryFiles::default();
    start(&mut files, "n1");
    lose(&mut files);
    assert!(start(&mut files, "n1").vote.ballot.unwrap().voters.members.is_empty(), "other nodes have written records");
}

#[test]
fn the_ca_key_is_encrypted_while_the_machines_key_is_in_a_credential() {
    let config = skein_config::Settings::default().complete("n1").unwrap();
    let BootState { mut identity, key, .. } = load(&mut MemoryFiles::default(), &config, WALL).unwrap();
    let clear = identity.ca_key.clone();
    // Simulate an identity written by an older build.
    identity.key = "host:credential".into();
    assert!(protect_keys(&mut identity, &key, None).unwrap());
    assert!(!serde_json::to_string(&identity).unwrap().contains("PRIVATE KEY"));
    assert!(!protect_keys(&mut identity, &key, Some(KeyStorage::Host)).unwrap());
    assert!(protect_keys(&mut identity, &key, Some(KeyStorage::File)).unwrap());
    assert_eq!(identity.ca_key, clear);
}
