//! The plan of a restore, as its user has to know it.

use skein_app::loss::{Loss, Operation};
use skein_backup_policy::restore::{Action, Brief, Plan};
use skein_object::Key;

/// The plan of a restore. Its texts may come from users, or from the backup.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The name of the backup.
    pub backup: String,
    /// The ID of the generation, if the backup is one.
    pub generation: Option<String>,
    /// The namespace in the cluster.
    pub namespace: String,
    /// What becomes of each object, directory and image.
    pub changes: Vec<Change>,
    /// What it gives up. There is a loss if anything that exists is changed.
    pub losses: Vec<Loss>,
    /// What it gives up of the nodes' trash, to make room.
    pub purged: Vec<Loss>,
    /// The ways in which code may meet the data of another version, or data may be lost. The user has to accept them.
    pub risks: Vec<String>,
    /// What else there is to know about the saved data.
    pub remarks: Vec<String>,
    /// What it may give up besides, which no plan can know.
    pub caveat: Option<&'static str>,
    /// The part of [`Self::brief`] that the other fields lack.
    pub(super) outline: Brief,
}

/// One line of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What happens.
    pub effect: Effect,
    /// The object, directory or image.
    pub subject: String,
    /// The details; may be empty.
    pub note: String,
}

/// What happens to the subject of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It is part of the restore.
    Restore(Action),
    /// It is a pod that stops, because its data is replaced.
    Stop,
    /// It is in the backup, but is not restored.
    LeaveOut,
}

impl Summary {
    /// Returns the row of the table of losses that says whether it asks.
    pub fn operation(&self) -> Operation {
        if !self.risks.is_empty() {
            Operation::RestoreDespiteWarnings
        } else if self.losses.is_empty() && !self.purged.is_empty() {
            Operation::RestoreOverTrash
        } else {
            Operation::Restore
        }
    }

    /// Returns the short form, which still has every warning and every loss without a way back.
    pub fn brief(&self) -> Brief {
        Brief {
            permanent: self.all_losses().into_iter().filter(Loss::is_permanent).collect(),
            warnings: [&self.outline.warnings[..], &self.risks[..], &self.remarks[..]].concat(),
            ..self.outline.clone()
        }
    }

    /// Lists all that it gives up.
    pub fn all_losses(&self) -> Vec<Loss> {
        [&self.losses[..], &self.purged].concat()
    }
}

/// Lists the changes of a plan, with those to `images` and the objects that are `left_out`.
pub(super) fn changes(plan: &Plan, images: &[(Action, String, &str)], left_out: &[(Key, &'static str)]) -> Vec<Change> {
    let mut all = Vec::new();
    let mut add = |effect, subject: String, note: &str| all.push(Change { effect, subject, note: note.into() });
    plan.steps.iter().for_each(|step| add(Effect::Restore(step.action), step.item.key.to_string(), &step.item.note));
    plan.directories.iter().for_each(|step| add(Effect::Restore(step.action), step.target.to_string(), &step.note));
    images.iter().for_each(|(action, image, note)| add(Effect::Restore(*action), image.clone(), note));
    plan.stopped.iter().for_each(|pod| add(Effect::Stop, pod.to_string(), ""));
    left_out.iter().for_each(|(key, reason)| add(Effect::LeaveOut, key.to_string(), reason));
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use skein_app::loss::{Audience, Decision};
    use skein_backup_policy::restore::{self, Objects, Request};
    use skein_object::kinds;

    use super::*;

    /// Returns a namespace with these ConfigMaps, each with one value.
    fn shop(settings: &[(&str, &str)]) -> Objects {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
        let mut objects = Objects::from([(Key::cluster(&kinds::NAMESPACE, "shop"), namespace)]);
        for (name, value) in settings {
            let metadata = json!({"name": name, "namespace": "shop"});
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": value}});
            objects.insert(Key::new(&kinds::CONFIG_MAP, "shop", *name), object);
        }
        objects
    }

    fn plan(backup: &Objects, live: &Objects) -> Plan {
        let request = Request::new(Key::cluster(&kinds::NAMESPACE, "shop"), None, None).unwrap();
        restore::plan(&request, &restore::select(backup, &request).unwrap().items, backup, &[], live).unwrap()
    }

    #[test]
    fn each_object_image_and_pod_has_a_line() {
        let mut plan = plan(&shop(&[("new", "1"), ("old", "1")]), &shop(&[("old", "2")]));
        plan.stopped.push(Key::new(&kinds::POD, "shop", "reader"));
        let images = [(Action::Replace, "image web:1".to_owned(), "the name moves")];
        let all = changes(&plan, &images, &[(Key::new(&kinds::JOB, "shop", "done"), "it has finished")]);
        assert_eq!(
            Vec::from_iter(all.iter().map(|it| (it.effect, it.subject.as_str(), it.note.as_str()))),
            [
                (Effect::Restore(Action::Keep), "namespaces/shop", ""),
                (Effect::Restore(Action::Create), "configmaps/shop/new", ""),
                (Effect::Restore(Action::Update), "configmaps/shop/old", ""),
                (Effect::Restore(Action::Replace), "image web:1", "the name moves"),
                (Effect::Stop, "pods/shop/reader", ""),
                (Effect::LeaveOut, "jobs.batch/shop/done", "it has finished"),
            ]
        );
    }

    #[test]
    fn the_trash_alone_asks_a_terminal_and_refuses_no_script() {
        let summary = Summary { purged: vec![Loss::permanent("the trash")], ..Summary::default() };
        let decide = |audience| summary.operation().decide(&summary.all_losses(), audience);
        assert!(matches!([Audience::Terminal, Audience::Script].map(decide), [Decision::Ask(_), Decision::Go(_)]));
    }

    #[test]
    fn a_script_is_refused_only_if_something_changes_or_is_at_risk() {
        let refusal = |live: &Objects, risks: &[&str]| {
            let losses = plan(&shop(&[("settings", "1")]), live).losses(live, None);
            let summary =
                Summary { losses, risks: risks.iter().map(|it| (*it).into()).collect(), ..Summary::default() };
            match summary.operation().decide(&summary.losses, Audience::Script) {
                Decision::Refuse(message) => message,
                _ => "",
            }
        };
        assert_eq!(refusal(&Objects::new(), &[]), "");
        assert_eq!(refusal(&shop(&[("settings", "1")]), &[]), "");
        assert_eq!(
            refusal(&shop(&[("settings", "2")]), &[]),
            "this would change existing objects: pass --yes to do so"
        );
        assert_eq!(refusal(&Objects::new(), &["a risk"]), "nothing was changed: pass --yes to accept the warnings");
    }
}
