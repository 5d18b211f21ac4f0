//! Tests of the checks that only report.

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::keys;

use super::survey::{self, Exemption, Sighting, Survey};
use super::{Release, State, Workload, is_followed, rows};
use crate::edit::annotate;

fn service(image: &str) -> Value {
    let template = json!({"spec": {"containers": [{"name": "web", "image": image}]}});
    json!({"kind": "Deployment", "metadata": {"annotations": {keys::COMPOSE_SERVICES: r#"{"web":"Web_1"}"#}},
        "spec": {"replicas": 1, "template": template},
        "status": {"replicas": 1, "updatedReplicas": 1, "availableReplicas": 1}})
}

fn release() -> Release {
    Release::new("1", &format!("sha256:{}", "a".repeat(64))).unwrap()
}

/// Records a check that finds [`release`], whose configuration is `new`.
fn checked(object: Value) -> Value {
    let subject = survey::subjects(&object).remove(0);
    let sighting = Sighting {
        container: subject.container,
        declared: subject.declared,
        chosen: subject.chosen,
        newer: Some(release()),
        builds: vec!["new".into()],
        ..Sighting::default()
    };
    let mut workload = Workload::of(object).unwrap();
    survey::record(&mut workload, vec![sighting], Wall(0));
    workload.into_object()
}

fn with_choice(mut object: Value, id: &str) -> Value {
    annotate(&mut object["spec"]["template"], keys::COMPOSE_IMAGES, json!({"web": id}).to_string());
    object
}

fn state(object: &Value) -> State {
    survey::rows(object)[0].1.state
}

#[test]
fn a_survey_follows_nothing_and_leaves_the_template_alone() {
    let object = checked(service("wiki:1"));
    assert_eq!(survey::rows(&object)[0].1.available, Some(release()));
    assert_eq!(object["spec"], service("wiki:1")["spec"]);
    assert!(!is_followed(&object) && rows(&object, Wall(0)).is_empty());
    assert_eq!(crate::annotation::get(&object, keys::UPDATE_STATUS), None);
}

#[test]
fn an_offer_ends_with_the_image_that_it_was_about() {
    let object = checked(service("wiki:1"));
    assert_eq!(state(&with_choice(object.clone(), "arm,new")), State::UpToDate);
    assert_eq!(state(&with_choice(object.clone(), "later")), State::Unchecked);
    let mut edited = object;
    edited["spec"]["template"]["spec"]["containers"][0]["image"] = "wiki:2".into();
    assert_eq!(state(&edited), State::Unchecked);
}

#[test]
fn a_check_during_an_update_leaves_no_offer_behind() {
    let mut object = with_choice(service("wiki:1"), "new");
    object["status"]["updatedReplicas"] = 0.into();
    let mut object = checked(object);
    assert_eq!(state(&object), State::Waiting);
    object["status"]["updatedReplicas"] = 1.into();
    assert_eq!(state(&object), State::UpToDate);
}

#[test]
fn a_release_that_was_tried_stays_rolled_back_through_later_checks() {
    let mut object = checked(service("wiki:1"));
    let mut found = Survey::of(&object);
    found.images[0].tried = Some(release().digest);
    annotate(&mut object, keys::IMAGE_SURVEY, found.encode());
    assert_eq!(state(&checked(object)), State::RolledBack);
}

#[test]
fn only_a_request_or_the_setting_makes_a_check_due() {
    let is_due = |object: &Value, is_daily, hours: i64| {
        survey::is_due(&Workload::of(object.clone()).unwrap(), is_daily, Wall::from_secs(hours * 3600))
    };
    let mut object = service("wiki:1");
    assert_eq!([is_due(&object, false, 99), is_due(&object, true, 0)], [false, true]);
    object = checked(object);
    assert_eq!(
        [is_due(&object, true, 23), is_due(&object, true, 24), is_due(&object, false, 24)],
        [false, true, false]
    );
    annotate(&mut object, keys::IMAGE_CHECK, "1");
    assert!(is_due(&object, false, 0));
}

#[test]
fn a_rule_decides_before_a_survey_does() {
    let exemptions = |rule: &str| {
        let mut object = checked(service("wiki:1"));
        annotate(&mut object, &format!("{}web", keys::UPDATE_PREFIX), rule);
        Vec::from_iter(survey::rows(&object).into_iter().map(|(subject, row)| (subject.exemption, row.available)))
    };
    assert_eq!(exemptions("off"), [(Some(Exemption::OptedOut), None)]);
    assert_eq!(exemptions("digest"), []);
    assert!(survey::subjects(&json!({"spec": service("wiki:1")["spec"]})).is_empty());
}
