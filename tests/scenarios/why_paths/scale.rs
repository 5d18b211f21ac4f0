//! The cost of listing the problems of a large cluster.

use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_insight::why;
use skein_object::{Key, Kind, kinds};
use skein_state::store::{Entry, Snapshot};

use crate::why::admin;

use super::support::{causes, settle, web, world};

fn publish(view: &mut Snapshot, kind: &'static Kind, name: &str, mut object: Value) {
    let (key, revision) = (Key::new(kind, "default", name), Revision(view.revision().0 + 1));
    object["metadata"]["name"] = name.into();
    object["metadata"]["uid"] = json!(Uid::derived(&[kind.kind.as_bytes(), name.as_bytes()]));
    view.publish(&key, Some(Arc::new(Entry::of(key.clone(), revision, &object))), revision);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the test prints how long it takes")]
fn one_broken_service_is_found_among_a_thousand() {
    let mut world = world();
    web(&mut world, "default");
    settle(&mut world);
    let (mut view, mut service, mut pod) =
        (world.machine.view(), world.get("svc/web"), world.get(&world.pods("web")[0]));
    for app in (0..1_000).map(|number| format!("app{number}")) {
        (service["spec"]["selector"], pod["metadata"]["labels"]) = (json!({"app": app}), json!({"app": app}));
        publish(&mut view, &kinds::SERVICE, &app, service.clone());
        (0..5).for_each(|number| publish(&mut view, &kinds::POD, &format!("{app}-{number}"), pod.clone()));
    }
    service["spec"]["selector"] = json!({"app": "nothing"});
    publish(&mut view, &kinds::SERVICE, "broken", service);
    let start = std::time::Instant::now();
    let findings = world.with_scope(&admin, |scope| why::problems(&scope.with_snapshot(&view), None)).findings;
    println!("5,000 pods and 1,000 Services: {:?}", start.elapsed());
    assert_eq!(causes(&findings), ["SelectorMatchesNothing"]);
}
