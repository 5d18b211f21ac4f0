//! The order in which a project's services depend on each other.

use std::collections::{BTreeMap, BTreeSet};

use skein_compose::model::Service;
use skein_object::typed::Entries;

/// Groups the services so that each depends only on those of earlier groups, through `depends_on` or a build context.
pub fn stages<'a>(services: Entries<'a, Service<'a>>) -> Vec<Vec<&'a str>> {
    let (mut dependents, mut missing) = (BTreeMap::<&str, Vec<&str>>::new(), BTreeMap::new());
    for (name, spec) in services.iter() {
        let mut needed = BTreeSet::new();
        needed.extend(spec.depends_on().keys());
        needed.extend(base_services(spec));
        needed.retain(|other| services.contains(other));
        missing.insert(name, needed.len());
        needed.into_iter().for_each(|other| dependents.entry(other).or_default().push(name));
    }
    let mut stages = Vec::new();
    let mut stage: Vec<&str> = missing.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name).collect();
    while !stage.is_empty() {
        let mut next = Vec::new();
        for dependent in stage.iter().filter_map(|name| dependents.get(name)).flatten() {
            let count = missing.entry(dependent).or_insert(1);
            *count -= 1;
            next.extend((*count == 0).then_some(*dependent));
        }
        stages.push(std::mem::replace(&mut stage, next));
    }
    // The services of a cycle come last.
    stages.push(missing.iter().filter(|(_, count)| **count > 0).map(|(name, _)| *name).collect());
    stages
}

/// Lists the services whose images are build contexts of this one.
pub fn base_services(spec: Service<'_>) -> impl Iterator<Item = &str> {
    let contexts = spec.build().into_iter().flat_map(|build| build.additional_contexts().iter());
    contexts.filter_map(|(_, context)| context.strip_prefix("service:"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn dependencies_and_base_images_come_first() {
        let services = json!({
            "app": {"depends_on": {"db": {}, "off": {}}, "build": {"additional_contexts": {"b": "service:base"}}},
            "base": {"depends_on": {"db": {}}}, "db": {}, "loop": {"depends_on": {"loop": {}}},
        });
        assert_eq!(
            super::stages(skein_object::typed::FromJson::from_json(&services)),
            [["db"], ["base"], ["app"], ["loop"]]
        );
    }
}
