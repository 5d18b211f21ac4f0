//! Client-only validation of ephemeral containers, which have a restricted set of fields and can only be added.

use crate::validation::field::{Causes, Field};
use crate::validation::{frozen, meta};

use super::{annotations, identical};

/// Checks an update of a Pod's ephemeral containers. Existing ones may not be changed or removed.
pub(in crate::validation) fn on_ephemeral_containers(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    meta::on_update(&crate::kinds::POD, new, old, causes);
    if old.value["metadata"]["annotations"][annotations::MIRROR].is_string() && new.value["spec"] != old.value["spec"] {
        return causes.forbidden(&new.named("[]"), "static pods do not support ephemeral containers");
    }
    frozen::pod::pod(new, causes);
    let (new, old) = (new.child("spec"), old.child("spec"));
    let list = new.child("ephemeralContainers");
    for before in old.child("ephemeralContainers").items() {
        let name = before.child("name").text();
        match list.items().find(|c| c.child("name").text() == name) {
            None => causes.forbidden(&list, &format!("existing ephemeral containers {name:?} may not be removed\n")),
            Some(now) if !identical(&crate::kinds::POD, &["spec", "ephemeralContainers"], now.value, before.value) => {
                causes.forbidden(&list, &format!("existing ephemeral containers {name:?} may not be changed\n"));
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::on_ephemeral_containers;
    use crate::{defaults, kinds};

    fn pod(ephemeral: &Value) -> Value {
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"containers": [{"name": "web", "image": "web:1"}], "ephemeralContainers": ephemeral}});
        defaults::apply(&kinds::POD, &mut pod);
        pod
    }

    fn causes(new: &Value, old: &Value) -> Vec<String> {
        on_ephemeral_containers(&pod(new), &pod(old)).iter().map(|c| format!("{}: {}", c.field, c.message)).collect()
    }

    #[test]
    fn ephemeral_containers_can_only_be_added() {
        let debugger = json!({"name": "look", "image": "web:1", "targetContainerName": "web"});
        assert_eq!(causes(&json!([debugger]), &json!([])), [""; 0]);
        let removed = causes(&json!([]), &json!([debugger]));
        assert_eq!(
            removed,
            [r#"spec.ephemeralContainers: Forbidden: existing ephemeral containers "look" may not be removed"#
                .to_owned()
                + "\n"]
        );
        let changed = causes(&json!([{"name": "look", "image": "web:2"}]), &json!([debugger]));
        assert!(changed[0].contains("may not be changed"), "{changed:?}");
    }

    #[test]
    fn ports_resources_and_bad_names_are_rejected() {
        let bad = json!([{"name": "look", "image": "web:1", "ports": [{"containerPort": 80}], "targetContainerName": "nope",
            "resources": {"limits": {"cpu": "1"}}}]);
        let found = causes(&bad, &json!([]));
        for wanted in [
            "spec.ephemeralContainers[0].targetContainerName: Not found: \"nope\"",
            "spec.ephemeralContainers[0].ports: Forbidden: cannot be set for an Ephemeral Container",
            "spec.ephemeralContainers[0].resources: Forbidden: cannot be set for an Ephemeral Container",
        ] {
            assert!(found.iter().any(|f| f == wanted), "{wanted}: {found:#?}");
        }
        assert!(
            causes(&json!([{"name": "web", "image": "web:1"}]), &json!([])).iter().any(|c| c.contains("Duplicate"))
        );
    }
}
