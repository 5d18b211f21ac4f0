//! Tests of the checkpoint protocol.

use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_object::keys;
use skein_state::storage::{VolumeKind, synchronous};
use skein_state::store::{Entry, Snapshot};

use super::primary::{Answer, CheckpointAction, CheckpointKey, Host, Stage};
use super::*;

const NOW: Wall = Wall(1_000_000);
const FIRST: CheckpointKey = CheckpointKey { generation: 0, serial: 1 };
const SECOND: CheckpointKey = CheckpointKey { generation: 0, serial: 2 };

fn lease(change: Option<Change>) -> Value {
    let Some(Change::Create { object, .. } | Change::Update { object, .. }) = change else {
        panic!("expected a write")
    };
    object
}

fn stored(mut lease: Value) -> VolumeBinding {
    lease["metadata"]["uid"] = json!(Uid([1; 16]));
    VolumeBinding::read(&Entry::of(VolumeBinding::key("data"), Revision(1), &lease).into()).unwrap()
}

fn new() -> VolumeBinding {
    stored(lease(Some(VolumeBinding::new("data", VolumeKind::Local, None, "n1").write())))
}

/// Makes a request, which no worker may.
fn ask(binding: &VolumeBinding, id: &str, step: Step) -> VolumeBinding {
    let lease = lease(request(binding, id, step, NOW));
    assert!(!is_answer(binding, &lease));
    stored(lease)
}

/// Gives an answer, which a worker may.
fn reply(binding: &VolumeBinding, key: CheckpointKey, answer: &Answer) -> VolumeBinding {
    let lease = lease(primary::answer(binding, key, answer, NOW));
    assert!(is_answer(binding, &lease));
    stored(lease)
}

fn taken() -> VolumeBinding {
    reply(&ask(&new(), "a", Step::Take), FIRST, &Answer::Taken)
}

fn action(binding: &VolumeBinding, stage: Stage, now: Wall) -> Option<CheckpointAction> {
    action_of(&binding.primary, binding, (FIRST, stage), now)
}

fn action_of(
    name: &str,
    binding: &VolumeBinding,
    local: (CheckpointKey, Stage),
    now: Wall,
) -> Option<CheckpointAction> {
    let host = Host { name, is_primary: name == binding.primary, can_send: true, linkable: &[] };
    primary::next(&Snapshot::default(), binding, host, &[local].into(), now).map(|(_, action)| action)
}

fn copied() -> VolumeBinding {
    reply(&taken(), FIRST, &Answer::Copied("n2".into()))
}

fn moved(binding: &VolumeBinding, to: &str) -> VolumeBinding {
    stored(lease(Some(binding.take_over(to))))
}

#[test]
fn checkpoint_follows_the_volume_to_a_holder_and_is_never_lost_in_between() {
    let key = CheckpointKey { generation: 1, ..FIRST };
    let arrived = moved(&ask(&copied(), "a", Step::Restore), "n2");
    assert_eq!(action(&arrived, Stage::Replica, NOW), Some(CheckpointAction::Adopt));
    assert_eq!(action_of("n1", &arrived, (FIRST, Stage::Taken), NOW), Some(CheckpointAction::Demote));
    assert_eq!(action_of("n1", &arrived, (FIRST, Stage::Replica), NOW), None);
    assert_eq!(action_of("n3", &arrived, (FIRST, Stage::Taken), NOW), Some(CheckpointAction::SetAside));
    assert_eq!(action_of("n2", &arrived, (key, Stage::Taken), NOW), Some(CheckpointAction::Report(Answer::Adopted)));
    let adopted = reply(&arrived, key, &Answer::Adopted);
    assert_eq!([&arrived, &adopted].map(|it| outcome(it, "a", Step::Restore)), [Outcome::Pending, Outcome::Pending]);
    assert_eq!(action_of("n2", &adopted, (key, Stage::Taken), NOW), Some(CheckpointAction::Restore));
    let restored = reply(&adopted, key, &Answer::Restored(String::new()));
    for binding in [stored(lease(discard(&restored, "a"))), restored] {
        for stage in [Stage::Taken, Stage::Replica] {
            assert_eq!(action_of("n1", &binding, (FIRST, stage), NOW), Some(CheckpointAction::Delete));
        }
    }
}

#[test]
fn adoption_keeps_the_time_and_a_worker_cannot_change_it() {
    let (arrived, key) = (moved(&copied(), "n2"), CheckpointKey { generation: 1, ..FIRST });
    let mut written = lease(primary::answer(&arrived, key, &Answer::Adopted, NOW + RETENTION));
    assert_eq!(taken_at(&moved(&stored(written.clone()), "n1"), "a"), Some(NOW));
    let mut record = Record::of_lease(&written).unwrap();
    record.checkpoints[0].taken.as_mut().unwrap().at += 1;
    written["metadata"]["annotations"][keys::CHECKPOINTS] = record.encode().into();
    assert!(!is_answer(&arrived, &written));
}

#[test]
fn lost_restore_is_not_revived_by_a_move_to_a_holder() {
    let lost = moved(&ask(&copied(), "a", Step::Restore), "n3");
    for binding in [moved(&lost, "n2"), lost] {
        assert!(matches!(outcome(&binding, "a", Step::Restore), Outcome::Lost(_)));
        assert_eq!(action_of("n2", &binding, (FIRST, Stage::Replica), NOW), Some(CheckpointAction::SetAside));
    }
}

#[test]
fn holder_that_returns_late_keeps_a_checkpoint_that_was_left_behind() {
    let adopted = reply(&moved(&copied(), "n2"), CheckpointKey { generation: 1, ..FIRST }, &Answer::Adopted);
    for lost in [moved(&copied(), "n3"), moved(&adopted, "n3")] {
        let expired = reply(&lost, CheckpointKey { generation: lost.generation, ..FIRST }, &Answer::Expired);
        for dropped in [stored(lease(discard(&lost, "a"))), ask(&lost, "b", Step::Prepare), expired] {
            assert_eq!(action_of("n1", &dropped, (FIRST, Stage::Replica), NOW), Some(CheckpointAction::SetAside));
        }
    }
}

#[test]
fn move_waits_only_briefly_for_the_checkpoint_of_a_successful_update() {
    let released = stored(lease(release(&taken(), "a", NOW)));
    assert_eq!([taken(), released].map(|it| replicas::max_move_wait(&it, FIRST).as_secs()), [300, 10]);
}

#[test]
fn holder_without_its_copy_reports_the_loss() {
    let (arrived, key) = (moved(&copied(), "n2"), CheckpointKey { generation: 1, ..FIRST });
    assert_eq!(action_of("n2", &arrived, (key, Stage::Draft), NOW), Some(CheckpointAction::Report(Answer::Missing)));
    let missing = reply(&arrived, key, &Answer::Missing);
    assert!(matches!(outcome(&missing, "a", Step::Restore), Outcome::Lost(_)));
    assert_eq!(action_of("n1", &missing, (FIRST, Stage::Replica), NOW), Some(CheckpointAction::SetAside));
}

#[test]
fn replica_keeps_its_copy_until_the_binding_drops_the_checkpoint() {
    let dropped = stored(lease(discard(&copied(), "a")));
    let actions = [new(), copied(), dropped].map(|it| action_of("n2", &it, (FIRST, Stage::Replica), NOW));
    assert_eq!(actions, [None, None, Some(CheckpointAction::Delete)]);
}

#[test]
fn unproven_spare_is_set_aside_after_an_hour_or_by_the_next_update() {
    let (asked, spare) = (ask(&taken(), "a", Step::Restore), Stage::Spare(NOW));
    assert_eq!(action(&asked, spare, NOW), Some(CheckpointAction::ReportRestored));
    let dropped = stored(lease(discard(&reply(&asked, FIRST, &Answer::Restored(String::new())), "a")));
    let after = |minutes| action(&dropped, spare, NOW + Duration::from_mins(minutes));
    assert_eq!([after(59), after(60)], [None, Some(CheckpointAction::SetAside)]);
    assert_eq!(action(&ask(&dropped, "b", Step::Prepare), spare, NOW), Some(CheckpointAction::SetAside));
}

#[test]
fn restart_of_a_container_restarts_the_proof() {
    let since = |ready: &str| {
        let pod = json!({"status": {
            "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": "1970-01-01T00:00:05Z"}],
            "containerStatuses": [{"state": {"running": {"startedAt": "1970-01-01T00:00:09Z"}}}]}});
        spare::steady_since(skein_object::typed::Pod::of(&pod))
    };
    assert_eq!([since("True"), since("False")], [Some(Wall(9_000_000)), None]);
}

#[test]
fn no_stale_binding_repeats_a_step_or_deletes_a_checkpoint() {
    let mut history = vec![new()];
    let restored = Answer::Restored("there".into());
    for (step, answer) in [(Step::Prepare, Answer::Prepared), (Step::Take, Answer::Taken), (Step::Restore, restored)] {
        let asked = ask(history.last().unwrap(), "a", step);
        let done = reply(&asked, FIRST, &answer);
        assert_eq!([&asked, &done].map(|it| outcome(it, "a", step)), [Outcome::Pending, Outcome::Done]);
        assert!([&asked, &done].iter().all(|it| request(it, "a", step, NOW).is_none()));
        history.extend([asked, done]);
    }
    for (stage, known) in [(Stage::Taken, &history[..5]), (Stage::Restored, &history[..])] {
        for next in known.iter().filter_map(|binding| action(binding, stage, NOW)) {
            assert!(matches!(next, CheckpointAction::Report(_) | CheckpointAction::ReportRestored), "{next:?}");
        }
    }
    assert!(discard(&history[5], "a").is_none());
    assert_eq!(kept(&history[6], "a").as_deref(), Some("there"));
}

#[test]
fn last_checkpoint_stays_until_the_next_update_succeeds_or_it_expires() {
    let asked = ask(&taken(), "b", Step::Take);
    let failed = reply(&asked, SECOND, &Answer::Failed("ü".repeat(999)));
    assert_eq!(outcome(&failed, "b", Step::Take), Outcome::Failed("ü".repeat(200)));
    assert_eq!(taken_at(&ask(&failed, "c", Step::Prepare), "a"), Some(NOW));
    assert_eq!(action(&failed, Stage::Taken, NOW), None);
    assert_eq!(action(&failed, Stage::Taken, NOW + RETENTION), Some(CheckpointAction::Report(Answer::Expired)));
    let succeeded = stored(lease(release(&reply(&asked, SECOND, &Answer::Taken), "b", NOW)));
    for binding in [succeeded, reply(&failed, FIRST, &Answer::Expired)] {
        assert_eq!(action(&binding, Stage::Taken, NOW), Some(CheckpointAction::Delete));
        assert!(matches!(outcome(&binding, "a", Step::Restore), Outcome::Lost(_)));
    }
}

#[test]
fn failover_loses_a_pending_restore_and_keeps_the_checkpoint_aside() {
    let forced = VolumeBinding { to: Some("n2".into()), forced: true, ..ask(&taken(), "a", Step::Restore) };
    assert!(primary::answer(&forced, FIRST, &Answer::Restored(String::new()), NOW).is_none());
    let moved = stored(lease(Some(forced.take_over("n2"))));
    assert!(matches!(outcome(&moved, "a", Step::Restore), Outcome::Lost(_)));
    assert_eq!(action_of("n1", &moved, (FIRST, Stage::Taken), NOW), Some(CheckpointAction::SetAside));
    ask(&moved, "b", Step::Prepare);
}

#[test]
fn replica_is_outdated_from_a_restore_until_its_next_sync() {
    assert!(!replicas::is_outdated(&taken(), "n2") && replicas::synced(&taken(), "n2").is_none());
    let restored = reply(&ask(&taken(), "a", Step::Restore), FIRST, &Answer::Restored(String::new()));
    let mut synced = lease(replicas::synced(&restored, "n2"));
    let later = ask(&stored(synced.clone()), "b", Step::Prepare);
    assert_eq!(["n2", "n3"].map(|node| replicas::is_outdated(&later, node)), [false, true]);
    assert!(is_answer(&restored, &synced));
    synced["metadata"]["labels"]["to"] = "n3".into();
    assert!(!is_answer(&restored, &synced));
}

/// Returns a synchronous volume whose replica on n2 is in sync, after this answer to the request to take a checkpoint.
fn taken_as(answer: &Answer) -> VolumeBinding {
    let in_sync = stored(lease(synchronous::record(&new(), Some("n2"), None)));
    reply(&ask(&in_sync, "a", Step::Take), FIRST, answer)
}

#[test]
fn checkpoint_that_is_taken_on_both_nodes_survives_an_immediate_failover() {
    let both = taken_as(&Answer::TakenAsFile(Some("n2".into())));
    assert_eq!(outcome(&moved(&both, "n2"), "a", Step::Restore), Outcome::Unrequested);
    let alone = taken_as(&Answer::TakenAsFile(None));
    assert!(matches!(outcome(&moved(&alone, "n2"), "a", Step::Restore), Outcome::Lost(_)));
    let adopted = reply(&moved(&both, "n2"), CheckpointKey { generation: 1, ..FIRST }, &Answer::AdoptedAsDirectory);
    assert_eq!(replicas::unprepared(&adopted, "a"), Some(replicas::Unprepared::Primary));
    let unprepared = [both, alone, taken_as(&Answer::Taken)].map(|it| replicas::unprepared(&it, "a"));
    assert_eq!(unprepared, [None, Some(replicas::Unprepared::Replica), Some(replicas::Unprepared::Primary)]);
    let own = Answer::TakenAsFile(Some("n1".into()));
    assert!(primary::answer(&ask(&new(), "a", Step::Take), FIRST, &own, NOW).is_none());
}

#[test]
fn replica_keeps_a_restored_file_for_its_link_and_uses_it_only_once_it_knows_of_the_restore() {
    let asked = ask(&taken_as(&Answer::TakenAsFile(Some("n2".into()))), "a", Step::Restore);
    let restored = reply(&asked, FIRST, &Answer::Restored(String::new()));
    let dropped = stored(lease(discard(&restored, "a")));
    let caught_up = stored(lease(replicas::synced(&dropped, "n2")));
    let needed = [&new(), &asked, &restored, &dropped].map(|it| replicas::is_needed(it, FIRST.serial));
    assert_eq!(needed, [true, true, false, false]);

    let host = Host { name: "n2", is_primary: false, can_send: true, linkable: &[FIRST] };
    let local = [(FIRST, Stage::Replica)].into();
    let next = |binding| primary::next(&Snapshot::default(), binding, host, &local, NOW).map(|(_, action)| action);
    assert_eq!([&restored, &dropped, &caught_up].map(next), [None, None, Some(CheckpointAction::Delete)]);
}

#[test]
fn invalid_record_fails_closed() {
    let mut lease = lease(Some(taken().write()));
    lease["metadata"]["annotations"][keys::CHECKPOINTS] = "{".into();
    let binding = stored(lease);
    assert!(matches!(outcome(&binding, "a", Step::Take), Outcome::Failed(_)));
    assert_eq!((action(&binding, Stage::Taken, NOW), replicas::is_outdated(&binding, "n2")), (None, true));
}
