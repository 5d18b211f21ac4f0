//! Plans of `undelete APP`, also after each step at which a run can be interrupted.

use skein_app::kept::{Inventory, Owner, Recorded, handle_of_volume};

use super::*;

fn deleted(name: &str, claim: &str, since: i64) -> Kept {
    Kept {
        node: "n1".into(),
        name: name.into(),
        namespace: "shop".into(),
        claim: claim.into(),
        since: Some(Wall::from_secs(since)),
        ..Kept::default()
    }
}

fn key(name: &str) -> Key {
    claim_key("shop", name).unwrap()
}

/// Returns the claim `name` with the local volume `pvc-new`.
fn bound(name: &str) -> Objects {
    let metadata = json!({"namespace": "shop", "name": name, "uid": "0123abcd-1"});
    let spec = json!({
        "claimRef": metadata, "csi": {"driver": skein_object::replication::LOCAL},
        "persistentVolumeReclaimPolicy": "Delete",
    });
    Objects::from([
        (key(name), json!({"metadata": metadata, "spec": {"volumeName": "pvc-new"}})),
        (Key::cluster(&kinds::PERSISTENT_VOLUME, "pvc-new"), json!({"metadata": {"name": "pvc-new"}, "spec": spec})),
    ])
}

fn add_pod(live: &mut Objects, name: &str, claim: &str, owner: Option<&str>) {
    let owners = Vec::from_iter(owner.map(|kind| json!({"kind": kind, "controller": true})));
    let spec = json!({"nodeName": "n1", "volumes": [{"persistentVolumeClaim": {"claimName": claim}}]});
    let pod = json!({"metadata": {"name": name, "ownerReferences": owners}, "spec": spec});
    live.insert(Key::new(&kinds::POD, "shop", name), pod);
}

/// Plans the last deletion. Returns each step as `CLAIM<-SOURCE`.
fn planned(trash: &[Kept], live: &Objects) -> Result<(Vec<String>, Clearance), Refusal> {
    let inventory = Inventory { all: trash.to_vec(), ..Inventory::default() };
    let returned = Vec::from_iter(live.values().filter_map(|it| Returned::of(Metadata::of_object(it))));
    let deletions = inventory.deletions(&Owner { namespace: "shop".into(), release: None }, &returned, &[]);
    let (steps, clearance) = plan(&deletions[0], "shop", live)?;
    let describe = |step: &Step<'_>| format!("{}<-{}", step.claim.name, step.source.map_or("", |it| &it.name));
    Ok((steps.iter().map(describe).collect(), clearance))
}

#[test]
fn what_is_in_the_way_is_set_aside_with_a_way_back() {
    let mut live = bound("db");
    add_pod(&mut live, "db-1", "db", Some("ReplicaSet"));
    let trash = [deleted("pvc-a.1", "db", 100), deleted("pvc-b.2", "files", 100), deleted("pvc-old.1", "db", 99)];
    let (steps, clearance) = planned(&trash, &live).unwrap();
    assert_eq!(steps, ["db<-pvc-a.1", "files<-pvc-b.2"]);
    assert_eq!(clearance.claims, [key("db")]);
    assert_eq!(clearance.stopped, [Key::new(&kinds::POD, "shop", "db-1")]);
    let loss = clearance.losses[0].to_string();
    assert!(loss.contains(&handle_of_volume("pvc-new")) && loss.contains("db-replaced-0123abcd"), "{loss}");
}

#[test]
fn a_pod_that_would_not_come_back_on_the_data_is_refused() {
    for (claim, owner) in [("db", None), ("data-db-0", Some("StatefulSet"))] {
        let mut live = bound(claim);
        add_pod(&mut live, "db-0", claim, owner);
        assert!(matches!(planned(&[deleted("pvc-a.1", claim, 0)], &live), Err(Refusal::InUse { .. })), "{claim}");
    }
}

#[test]
fn a_second_run_goes_on_and_then_takes_neither_a_replica_nor_older_data() {
    let source = deleted("pvc-a.1", "db", 100);
    let replica = Kept { node: "n2".into(), synced: Some(Wall(1)), ..deleted("pvc-a.7", "db", 100) };
    let trash = [source.clone(), replica, deleted("pvc-old.1", "db", 99)];
    let mut live = bound("db");
    let step = Step { claim: key("db"), source: None, old_volume: "pvc-a".into(), since: source.since };
    step.request(&source, live.get_mut(&key("db")).unwrap());
    let left = |trash: &[Kept], live: &Objects| {
        let (steps, clearance) = planned(trash, live).unwrap();
        assert!(clearance.claims.is_empty());
        steps
    };
    assert_eq!(left(&trash, &live), ["db<-pvc-a.1"]);
    assert_eq!(left(&trash[1..], &live), ["db<-"]);
    live.get_mut(&key("db")).unwrap()["metadata"]["annotations"][keys::IMPORT] = Value::Null;
    assert!(left(&trash[1..], &live).is_empty());
}

#[test]
fn a_claims_annotation_cannot_choose_the_data() {
    let foreign = Kept { namespace: "bank".into(), ..deleted("pvc-x.1", "db", 100) };
    let mut claim = json!({"metadata": {"namespace": "shop", "name": "db"}});
    Step { claim: key("db"), source: None, old_volume: String::new(), since: None }.request(&foreign, &mut claim);
    let trash = [deleted("pvc-a.1", "db", 100), foreign];
    let refusal = Some(Refusal::WaitsForOther("shop/db".into()));
    assert_eq!(Step::of_one(&trash, &[&trash[0]], key("db"), Some(&claim)).err(), refusal);
    let (steps, clearance) = planned(&trash, &Objects::from([(key("db"), claim)])).unwrap();
    assert_eq!(steps, ["db<-pvc-a.1"]);
    assert_eq!(clearance.claims, [key("db")]);
}

#[test]
fn a_workers_word_does_not_make_a_deletion_the_last() {
    let all = vec![Kept { node: "w".into(), ..deleted("pvc-w.1", "db", 900) }, deleted("pvc-a.1", "db", 100)];
    let inventory = Inventory { all, ..Inventory::default() };
    let app = Owner { namespace: "shop".into(), release: None };
    let choice = |recorded: &[Recorded], with: Option<&str>| {
        choose_deletion(&inventory.deletions(&app, &[], recorded), with, &["w".to_owned()])
    };
    assert_eq!(choice(&[], None), Err(Refusal::Unvouched("w".into())));
    assert_eq!(choice(&[[("pvc-w".into(), "db".into())].into()], None), Ok(0));
    assert_eq!(choice(&[], Some(&handle_of_volume("pvc-a"))), Ok(1));
}

#[test]
fn a_workers_word_does_not_replace_a_claim() {
    let listed = Kept { node: "w".into(), ..deleted("pvc-w.1", "uploads", 101) };
    let inventory = Inventory { all: vec![listed, deleted("pvc-a.1", "db", 100)], ..Inventory::default() };
    let app = Owner { namespace: "shop".into(), release: None };
    let passes = |present: &str, recorded: &[Recorded], with: &str| {
        let all = inventory.deletions(&app, &[], recorded);
        let (_, clearance) = plan(&all[0], "shop", &bound(present)).unwrap();
        check_vouched(&all, &all[0], &clearance, &[with.to_owned()], &["w".to_owned()]).is_ok()
    };
    assert!(!passes("uploads", &[], "pvc-a"));
    assert!(passes("uploads", &[], "pvc-w.1") && passes("db", &[], "pvc-a"));
    assert!(passes("uploads", &[[("pvc-w".into(), "uploads".into())].into()], "pvc-a"));
}

#[test]
fn a_replica_that_is_left_in_the_trash_does_not_replace_a_claim() {
    let replica = Kept { synced: Some(Wall::from_secs(90)), ..deleted("pvc-a.1", "db", 100) };
    let inventory = Inventory { all: vec![replica], ..Inventory::default() };
    let app = Owner { namespace: "shop".into(), release: None };
    let all = inventory.deletions(&app, &[], &[[("pvc-a".into(), "db".into())].into()]);
    let check = |live: &Objects, with: &[String]| {
        let (_, clearance) = plan(&all[0], "shop", live).unwrap();
        check_vouched(&all, &all[0], &clearance, with, &[])
    };
    assert_eq!(check(&bound("db"), &[]), Err(Refusal::OnlyReplica { claim: "db".into(), name: "pvc-a.1".into() }));
    assert_eq!(check(&bound("db"), &["pvc-a.1".into()]), Ok(()));
    assert_eq!(check(&Objects::new(), &[]), Ok(()));
}

#[test]
fn a_nodes_word_does_not_make_a_claim_a_replaced_one() {
    let name = "db-replaced-0123abcd";
    let kept = Kept { form: Form::ReplacedClaim, ..deleted("pvc-new", name, 0) };
    let mut live = bound(name);
    assert!(matches!(Keeper::of(&kept, &live), Err(Refusal::NotReplaced(_))));
    live.get_mut(&key(name)).unwrap()["metadata"]["labels"] = json!({keys::REPLACED: "true"});
    assert_eq!(Keeper::of(&kept, &live).and_then(|keeper| keeper.check_purge()), Ok(()));
    add_pod(&mut live, "reader", name, Some("ReplicaSet"));
    assert!(matches!(Keeper::of(&kept, &live), Err(Refusal::InUse { .. })));
}

#[test]
fn a_reserved_volume_is_swapped_back_without_its_keeper_but_displaces_nothing() {
    let kept = Kept { form: Form::ReplacedClaim, ..deleted("pvc-new", "db-replaced-0123abcd", 0) };
    let mut live = bound("db");
    live.remove(&key("db"));
    assert!(Keeper::of(&kept, &live).is_err(), "it is released, and not reserved");
    let volume = live.get_mut(&Key::cluster(&kinds::PERSISTENT_VOLUME, "pvc-new")).unwrap();
    volume["spec"]["claimRef"]["uid"] = Value::Null;
    let keeper = Keeper::of(&kept, &live).unwrap();
    assert!(keeper.original == key("db") && keeper.check_purge().is_err());
    live.insert(key("db"), json!({"spec": {"volumeName": "pvc-other"}}));
    assert!(Keeper::of(&kept, &live).is_err());
}

#[test]
fn a_claim_that_waits_for_an_undelete_makes_way_but_not_one_that_waits_for_an_import() {
    let name = "db-replaced-0123abcd";
    let kept = Kept { form: Form::ReplacedClaim, ..deleted("pvc-new", name, 0) };
    let mut live = bound(name);
    live.get_mut(&key(name)).unwrap()["metadata"]["labels"] = json!({keys::REPLACED: "true"});
    let mut cleared = |source: &str| {
        live.insert(key("db"), json!({"metadata": {"uid": "1", "annotations": {keys::IMPORT: source}}}));
        Keeper::of(&kept, &live).unwrap().clearance(&live).map(|clearance| clearance.claims)
    };
    assert_eq!(cleared("agent volume undelete pvc-a.1"), Ok(vec![key("db")]));
    assert_eq!(cleared("a directory"), Err(Refusal::WaitsForOther("shop/db".into())));

    assert!(cleared("agent volume undelete pvc-a.1").is_ok());
    let losses = Keeper::of(&kept, &live).unwrap().clearance(&live).unwrap().losses;
    assert!(losses[0].is_permanent() && losses[0].to_string().contains("directory pvc-1,"), "{losses:?}");
}

#[test]
fn swapping_one_piece_back_names_the_apps_others() {
    let replaced = |name, claim, since| Kept { form: Form::ReplacedClaim, ..deleted(name, claim, since) };
    let all = [
        replaced("pvc-a", "db-replaced-0000000a", 100),
        replaced("pvc-b", "db-replaced-0000000b", 900),
        Kept { namespace: "bank".into(), ..replaced("pvc-c", "files-replaced-0000000c", 100) },
        deleted("pvc-d.1", "cache", 100),
        replaced("pvc-e", "files-replaced-0000000e", 900),
        replaced("pvc-f", "files-replaced-0000000f", 101),
        Kept { form: Form::ReplacedPath, title: "/srv".into(), ..deleted("/srv.replaced-T", "", 90) },
    ];
    assert_eq!(warning_of_mix(&all[0], &all[..4]), None);
    let warning = warning_of_mix(&all[0], &all).unwrap();
    let named = all.each_ref().map(|kept| warning.contains(&kept.handle()));
    assert_eq!(named, [true, false, false, false, false, true, true], "{warning}");
}

#[test]
fn a_volume_that_another_command_set_aside_is_no_companion() {
    let replaced = |name, claim, since, command: &str| Kept {
        form: Form::ReplacedClaim,
        replaced_by: Some(command.into()),
        ..deleted(name, claim, since)
    };
    let all = [
        replaced("pvc-a", "files-replaced-0000000a", 100, "first restore"),
        replaced("pvc-b", "db-replaced-0000000b", 101, "second restore"),
        replaced("pvc-c", "db-replaced-0000000c", 102, "undelete"),
        replaced("pvc-d", "db-replaced-0000000d", 90, "first restore"),
    ];
    let warning = warning_of_mix(&all[0], &all).unwrap();
    assert_eq!(all.each_ref().map(|kept| warning.contains(&kept.handle())), [true, false, false, true], "{warning}");
    // Its companion has gone back already.
    assert_eq!(warning_of_mix(&all[0], &all[..3]), None);
}
