//! Checkpoints in real directories, interrupted at each rename.

use std::fs;
use std::path::Path;

use skein_state::storage::VolumeKind;
use skein_volume_blockdev::VolumeFile;
use skein_volume_mirror::Header;

use super::*;
use crate::precopy::Thaw;
use crate::replication::{Index, SyncJob};
use crate::synchronous::blocks::{Begin, Reply};

const KEY: CheckpointKey = CheckpointKey { generation: 0, serial: 7 };

/// Creates a volume whose checkpoint says `old` and whose data says `new`.
fn updated(top: &Path) -> CheckpointDir {
    let dir = CheckpointDir(VolumeDir::of(top, "pvc-checkpoint").unwrap());
    dir.0.promote(&dir.0.prepare_new().unwrap(), 0).unwrap();
    fs::write(dir.0.data(0).join("note"), "old").unwrap();
    let go_on = AtomicBool::new(false);
    dir.begin(KEY, &go_on).unwrap();
    fs::write(dir.data(KEY, Stage::Draft).join("left by a crash"), "").unwrap();
    dir.begin(KEY, &go_on).unwrap().finish(&go_on).unwrap();
    dir.advance(KEY, Stage::Draft, Stage::Taken).unwrap();
    fs::write(dir.0.data(0).join("note"), "new").unwrap();
    dir
}

fn note(dir: &Path) -> String {
    assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
    fs::read_to_string(dir.join("note")).unwrap()
}

#[test]
fn interrupted_restore_finishes_and_cannot_be_repeated() {
    for done in 0..=2 {
        let top = tempfile::tempdir().unwrap();
        let dir = updated(top.path());
        let live = dir.0.data(0);
        dir.advance(KEY, Stage::Taken, Stage::Restoring).unwrap();
        for (from, to) in &[(&live, &dir.kept(KEY)), (&dir.data(KEY, Stage::Restoring), &live)][..done] {
            fs::rename(from, to).unwrap();
        }
        assert_eq!(dir.list().unwrap(), [(KEY, Stage::Restoring)].into());
        dir.finish_restore(KEY).unwrap();
        assert_eq!([note(&live), note(&dir.kept(KEY))], ["old", "new"]);
        fs::write(live.join("note"), "later").unwrap();
        dir.restore(KEY, 0).unwrap_err();
        dir.delete(KEY, Stage::Restored).unwrap();
        assert_eq!((note(&live), dir.list().unwrap().len()), ("later".into(), 0));
        dir.0.erase().unwrap();
        assert_eq!(note(&dir.kept(KEY)), "new");
    }
}

#[test]
fn checkpoint_goes_with_its_volume_unless_set_aside() {
    let top = tempfile::tempdir().unwrap();
    updated(top.path()).0.erase().unwrap();
    assert_eq!(fs::read_dir(top.path()).unwrap().count(), 0);
    let dir = updated(top.path());
    let kept = dir.set_aside(KEY, Stage::Taken).unwrap();
    dir.0.erase().unwrap();
    assert_eq!(note(&kept), "old");
}

#[tokio::test]
async fn spare_outlasts_the_restore_and_is_never_restored() {
    for is_kept in [false, true] {
        let top = tempfile::tempdir().unwrap();
        let dir = updated(top.path());
        spare::make(&dir, KEY).await.unwrap();
        dir.restore(KEY, 0).unwrap();
        fs::write(dir.0.data(0).join("note"), "damaged").unwrap();
        let stage = dir.list().unwrap()[&KEY];
        assert!(matches!(stage, Stage::Spare(_)) && dir.restore(KEY, 0).is_err());
        if is_kept {
            assert_eq!(note(&dir.set_aside(KEY, stage).unwrap()), "old");
        } else {
            dir.delete(KEY, stage).unwrap();
        }
        assert_eq!(dir.list().unwrap(), [(KEY, Stage::Restored)].into());
        assert_eq!((note(&dir.0.data(0)), dir.0.0.join("checkpoint-spare").exists()), ("damaged".into(), false));
    }
}

#[test]
fn checkpoint_reaches_a_newer_replica_without_changing_it() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (from, to, go_on) = (updated(here.path()), updated(there.path()), AtomicBool::new(false));
    fs::write(to.0.data(0).join("migrated"), "").unwrap();
    to.0.demote(0, None).unwrap();
    assert!(copies::prepare(&to, KEY, &go_on).is_err(), "a checkpoint that it took itself may hold other data");
    to.delete(KEY, Stage::Taken).unwrap();
    assert_eq!(copies::prepare(&to, KEY, &go_on).unwrap(), copies::SEND_IT);
    assert_eq!(to.list().unwrap(), [(KEY, Stage::Draft)].into());

    let (near, far) = std::os::unix::net::UnixStream::pair().unwrap();
    let (source, index) = (from.data(KEY, Stage::Taken), Index::temporary(here.path()).unwrap());
    let freeze = || -> io::Result<Thaw> { Ok(Box::new(|| Ok(Duration::ZERO))) };
    std::thread::scope(|scope| {
        scope.spawn(|| copies::receive(&to, KEY, &far).unwrap());
        SyncJob { dir: &source, spool: here.path(), index: &index, freeze: &freeze }.send(&near).unwrap();
    });
    assert_eq!(copies::prepare(&to, KEY, &go_on).unwrap(), copies::HAS_IT);
    to.0.promote(&to.0.replica(), 1).unwrap();
    assert!(to.0.data(1).join("migrated").exists());
    to.adopt(KEY, Stage::Replica, 1).unwrap();
    to.restore(CheckpointKey { generation: 1, ..KEY }, 0).unwrap();
    assert_eq!(note(&to.0.data(1)), "old");
}

#[test]
fn received_checkpoint_goes_with_its_replica() {
    let top = tempfile::tempdir().unwrap();
    let dir = updated(top.path());
    dir.advance(KEY, Stage::Taken, Stage::Replica).unwrap();
    dir.0.demote(0, None).and_then(|()| dir.0.discard_replica()).unwrap();
    assert!(!dir.0.0.exists());
}

#[tokio::test]
async fn spare_goes_with_the_replica_of_a_former_primary_unless_set_aside() {
    for is_kept in [false, true] {
        let top = tempfile::tempdir().unwrap();
        let dir = updated(top.path());
        spare::make(&dir, KEY).await.unwrap();
        dir.restore(KEY, 0).unwrap();
        fs::remove_dir_all(dir.kept(KEY)).unwrap();
        fs::create_dir_all(dir.0.0.join("checkpoint-spare/data")).unwrap();
        dir.0.demote(0, None).unwrap();
        if is_kept {
            dir.set_spares_aside().unwrap();
        }
        dir.0.discard_replica().unwrap();
        let left = fs::read_dir(&dir.0.0).into_iter().flatten().map(|it| note(&it.unwrap().path()));
        assert_eq!(left.collect::<Vec<_>>(), ["old"][..usize::from(is_kept)]);
    }
}

/// Returns a node with a synchronous replica of the pair 1, and a draft of this pair whose header is complete.
fn with_draft_file(top: &Path, pair: u64) -> CheckpointDir {
    let dir = CheckpointDir(VolumeDir::of(top, "pvc-checkpoint").unwrap());
    fs::create_dir_all(dir.0.replica().0).and_then(|()| fs::create_dir(dir.path(KEY, Stage::Draft))).unwrap();
    VolumeFile::create(&dir.0.replica().data(), &Header { pair: 1, ..Header::default() }).unwrap();
    VolumeFile::create(&dir.data(KEY, Stage::Draft), &Header { pair, is_checkpoint: true, ..Header::default() })
        .unwrap();
    dir
}

#[test]
fn complete_draft_counts_only_if_the_primary_has_taken_the_same() {
    let top = tempfile::tempdir().unwrap();
    let dir = with_draft_file(top.path(), 5);
    let ask = |checkpoint| {
        let begin = Begin { id: 9, is_first: false, length: 0, stored_bytes: 0, checkpoint };
        dir.accept(KEY, &begin).map(Result::err)
    };
    assert_eq!([ask(None).unwrap(), ask(Some(6)).unwrap()], [Some(Reply::Lacks), Some(Reply::Lacks)]);
    assert_eq!([ask(Some(5)).unwrap(), ask(Some(5)).unwrap()], [Some(Reply::HasIt), Some(Reply::HasIt)]);
    assert_eq!(dir.list().unwrap(), [(KEY, Stage::Replica)].into());
    ask(Some(6)).unwrap_err();
}

#[test]
fn link_leaves_the_replica_alone_unless_it_offers_a_checkpoint_that_is_known_to_be_restored() {
    let top = tempfile::tempdir().unwrap();
    let dir = with_draft_file(top.path(), 5);
    // It has never heard of this checkpoint.
    let binding = VolumeBinding::new("pvc-checkpoint", VolumeKind::Local, None, "n1");
    dir.become_replica(&binding, 5).unwrap();
    dir.advance(KEY, Stage::Draft, Stage::Replica).unwrap();
    dir.become_replica(&binding, 6).unwrap();
    dir.become_replica(&binding, 5).unwrap_err();
    assert_eq!(VolumeFile::header(&dir.0.replica().data()).unwrap().pair, 1);
    assert_eq!(dir.pair(KEY, Stage::Replica), Some(5));
}

#[test]
#[ignore = "for tests/kernel/run"]
fn kernel_holds_a_restored_volume_to_its_size() {
    use std::os::unix::process::CommandExt as _;
    for disk in ["/mnt/xfs", "/mnt/ext4"] {
        let dir = updated(Path::new(disk));
        let takes = |size: &str| {
            let (file, mut head) = (fs::File::create(dir.0.data(0).join("note")), std::process::Command::new("head"));
            head.args(["-c", size, "/dev/zero"]).uid(1).stdout(file.unwrap()).output().unwrap().status.success()
        };
        assert!(takes("3M"));
        dir.restore(KEY, 2 << 20).unwrap();
        assert_eq!([takes("1M"), takes("3M")], [true, false], "{disk}");
        fs::remove_dir_all(&dir.0.0).unwrap();
    }
}
