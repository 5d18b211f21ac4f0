//! Apps that do not need each other, and whose updates fail at the same time.

use std::time::Duration;

use serde_json::{Value, json};

use skein_kubelet::fake::{Image, Life};
use skein_object::Key;
use skein_object::keys;
use skein_object::kinds::{self, DEPLOYMENT};
use skein_object::typed::Event;
use skein_update_policy::rollback::{Phase, Record};

use super::{App, spec};
use crate::scenarios::{create_object, create_with_metadata};
use crate::why;

const APPS: [&str; 2] = ["wiki", "blog"];

#[derive(Clone, Copy, Debug)]
struct Case {
    /// The workloads of each app. The first one's new version crashes.
    parts: &'static [&'static str],
    /// Seconds for which that version runs.
    life: u64,
    /// Its exit code.
    code: i32,
    /// Seconds between the two updates.
    delay: u64,
}

impl App {
    /// Runs a Deployment without a probe, with a claim and a Service.
    fn add_part(&mut self, app: &str, name: &str) {
        let key = |kind| Key::new(kind, "default", name);
        let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        create_with_metadata(&mut self.world, 0, &key(&kinds::PERSISTENT_VOLUME_CLAIM), claim);
        let mut spec = spec(name, "good:1", Some(name));
        spec["template"]["spec"]["containers"][0]["readinessProbe"].take();
        let metadata =
            json!({"annotations": {keys::ROLLBACK: "true", keys::ROLLBACK_GROUP: app, keys::ROLLBACK_WATCH: "20s"}});
        create_with_metadata(&mut self.world, 0, &key(&DEPLOYMENT), json!({"metadata": metadata, "spec": spec}));
        let service = json!({"spec": {"selector": {"app": name}, "ports": [{"port": 80}]}});
        create_object(&mut self.world, 0, &key(&kinds::SERVICE), service);
    }

    fn updates(&self) -> impl Iterator<Item = Record> {
        Record::all(self.view(), "default").into_iter().filter_map(|it| Record::read(it))
    }

    fn questions(&self) -> usize {
        self.updates().filter(|it| it.question().is_some()).count()
    }

    fn has_passed(&self) -> bool {
        self.view().list(&kinds::EVENT, None).any(|it| Event::of(&it.value()).reason() == "UpdateSucceeded")
    }
}

/// Starts both updates.
fn update_both(case: Case) -> App {
    let mut app = App::new(&DEPLOYMENT, 1, false);
    let life = Life::Exit { after: Duration::from_secs(case.life), code: case.code, message: String::new() };
    for (name, life) in [("good:1", Life::Run), ("good:2", Life::Run), ("bad", life)] {
        app.world.hosts[0].docker.set_image(name, Image { life, ..Image::default() });
    }
    for name in APPS {
        case.parts.iter().for_each(|part| app.add_part(name, &format!("{name}-{part}")));
    }
    app.pass(3);
    app.until(40, |app| app.updates().all(|it| it.phase() == Phase::Idle && !it.is_unproven));
    for (name, delay) in APPS.into_iter().zip([case.delay, 0]) {
        for (part, image) in case.parts.iter().zip(["bad", "good:2"]) {
            let set = |object: &mut Value| object["spec"]["template"]["spec"]["containers"][0]["image"] = image.into();
            app.with(&format!("{name}-{part}"), |it| it.edit(set));
        }
        app.pass(delay);
    }
    app.pass(3);
    app
}

/// Checks that within two minutes both updates are undone, or the user is asked about one.
fn assert_decided(case: Case) -> App {
    println!("{case:?}");
    let mut app = update_both(case);
    app.until(120, |app| app.updates().all(|it| it.phase() == Phase::Idle) || app.questions() > 0);
    assert!(!app.has_passed(), "{case:?}");
    app
}

#[test]
fn two_groups_excuse_each_other_only_once_although_a_healthy_member_leads() {
    let mut app = update_both(Case { parts: &["web", "db"], life: 0, code: 1, delay: 0 });
    app.pass(25);
    let lead = |it: Record| Some(app.view().by_uid(it.group?.lead)?.key.name.clone());
    assert!(app.updates().filter_map(lead).any(|name| name.ends_with("-db")));
    let problems = why::problems(&app.world, 0);
    for (name, other) in [("wiki-web", "blog-web"), ("blog-web", "wiki-web")] {
        let own = Vec::from_iter(problems.iter().filter(|it| it.object.name == name).cloned());
        why::expect(&own, "ContainerCrashed", &[&format!("not judged for now, because Service {other}")]);
    }
    app.until(80, |app| app.questions() == 4);
    // Each database has been taking writes all along.
    assert_eq!(app.lost(), []);
}

#[test]
fn short_runs_do_not_add_up_to_a_watch_period() {
    for code in [1, 137] {
        let mut app = assert_decided(Case { parts: &["web", "db"], life: 4, code, delay: 0 });
        // Excused runs do not count, and the later ones are five minutes apart.
        app.until(1_800, |app| app.updates().any(|it| it.watch.up >= 20) || app.has_passed());
        app.pass(5);
        assert!(!app.has_passed(), "exit code {code}");
        app.world.hosts[0].docker.set_image("bad", Image::default());
        app.until(400, App::has_passed);
    }
}

#[test]
#[ignore = "long: 24 pairs of updates"]
fn long_two_crash_loops_are_decided_whatever_their_timing() {
    for parts in [&["web"][..], &["web", "db"]] {
        for (life, delay) in [0, 1, 2, 4].into_iter().flat_map(|life| [(life, 0), (life, 1), (life, 3)]) {
            assert_decided(Case { parts, life, code: 1, delay });
        }
    }
}
