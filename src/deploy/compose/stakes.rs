//! What an `up` gives up, and the deleted data beside which it starts.

use std::collections::BTreeMap;

use serde_json::Value;

use skein_app::loss::{Loss, Operation};
use skein_backup_policy::deletion::Left;
use skein_compose::convert::absolute_path;
use skein_compose::remembered::Origin;
use skein_git_policy::data;
use skein_git_policy::job::Concern;
use skein_object::keys;

use super::changes::{Changes, Wanted};
use super::data::Outcome;
use super::import::has_volume;
use super::objects::{self, CLAIM};
use super::plan::{Action, Plan};
use super::stale::{self, StaleMount};
use super::up::Run;
use super::updates::Update;
use super::{remember, replica_volumes, report};
use crate::trash;

/// One thing that an `up` gives up. The order of the variants is a part of the digest of a git source's question.
#[derive(Debug, PartialEq, Eq)]
pub enum Stake {
    /// The writes since the update of some services.
    Writes {
        /// Their names.
        services: Vec<String>,
        /// The server's description.
        loss: Loss,
    },
    /// The use of data that stays where it is, with a clause about it.
    LeftBehind(String),
    /// The same, for a claim that stands for a path.
    LeftInClaim {
        /// The clause.
        clause: String,
        /// The path, as the file writes it.
        path: String,
    },
    /// The values of variables, with a clause that names them.
    Values(String),
    /// The files and the variables that were entered in the browser.
    BrowserFiles,
    /// An edit in the browser that the folder of a command lacks, with the names of its parts.
    BrowserEdit(String),
    /// The use of the data that an app has written since a folder was copied.
    Stale(StaleMount),
    /// The anonymous volumes of a service's replicas, with a noun phrase for their data.
    ReplicaVolumes(String),
}

impl Stake {
    /// Returns the words for a person.
    pub fn loss(&self) -> Loss {
        match self {
            Self::Writes { loss, .. } => loss.clone(),
            Self::LeftBehind(clause) => data::left_behind_loss(clause),
            Self::LeftInClaim { clause, path } => data::left_behind_loss(clause).note(format!(
                "{} The app has not been writing to {path:?}, so a copy of that lacks its data; `agent compose cp` \
                 copies the data itself.",
                data::sentence(clause)
            )),
            Self::Stale(mount) => mount.loss(),
            Self::Values(clause) => Loss::permanent("the values of variables").note(data::sentence(clause)),
            Self::BrowserFiles => remember::loss(),
            Self::BrowserEdit(names) => remember::loss_of_edit(names),
            Self::ReplicaVolumes(what) => skein_app::replica_volumes::loss(what),
        }
    }

    /// Returns what identifies the stake in the consent of a git source. These sentences never change.
    pub fn concern(&self) -> Concern {
        match self {
            Self::Writes { services, .. } => Concern::GivesUpWrites(format!(
                "service {:?} leaves an image that is still watched, which gives up the writes since its update",
                services.join(", ")
            )),
            Self::LeftBehind(clause) | Self::LeftInClaim { clause, .. } | Self::Stale(StaleMount { clause, .. }) => {
                Concern::LosesData(clause.clone())
            }
            Self::Values(clause) => Concern::LosesValues(clause.clone()),
            Self::ReplicaVolumes(what) => Concern::LosesData(format!("this deletes {what}")),
            Self::BrowserFiles | Self::BrowserEdit(_) => Concern::LosesData(
                "this discards the file and the variables that were entered in the browser, which only \
                 secret/files.compose.skein.dev has"
                    .into(),
            ),
        }
    }
}

/// Returns the operation whose rule decides whether a command asks about `stakes`.
pub fn operation(stakes: &[Stake]) -> Operation {
    let asks_anyway = stakes.iter().any(|it| !matches!(it, Stake::ReplicaVolumes(_)) && it.loss().is_permanent());
    // Earlier releases did not ask about these volumes, so a script that captures the output must not wait for that.
    if asks_anyway { Operation::ComposeUp } else { Operation::ReplaceReplicas }
}

/// Adds `stake` in its place, after those that leave data behind.
pub(super) fn insert_left_behind(stakes: &mut Vec<Stake>, clause: String) {
    let index = stakes
        .partition_point(|it| matches!(it, Stake::Writes { .. } | Stake::LeftBehind(_) | Stake::LeftInClaim { .. }));
    stakes.insert(index, Stake::LeftBehind(clause));
}

/// Lists the stakes of a run. `origin` is the sender of its files, unless it leaves the remembered ones alone.
pub(super) fn find(run: &Run<'_>, wanted: &Wanted<'_>, changes: &Changes<'_>, origin: Option<&Origin>) -> Vec<Stake> {
    let writes = |it: &Update<'_>| Some(Stake::Writes { services: it.services.clone(), loss: it.loss.clone()? });
    let mut stakes = Vec::from_iter(changes.updates.iter().filter_map(writes));
    let outcome = outcome(run, wanted, &changes.plan);
    for (clause, claim) in super::data::losses(&run.survey, &outcome) {
        let stored = super::data::claims(&run.survey.contents).find(|it| Some(objects::name(it)) == claim.as_deref());
        stakes.push(match stored.and_then(|it| objects::annotation(it, keys::COMPOSE_PATH)) {
            Some(path) => Stake::LeftInClaim { clause, path: path.to_owned() },
            None => Stake::LeftBehind(clause),
        });
    }
    if let Some(Origin::Source(_)) = origin {
        stakes.extend(remember::lost_variables(run, run.flags.is_takeover).map(Stake::Values));
        stakes.extend(remember::is_from_browser(&run.survey.contents).then_some(Stake::BrowserFiles));
    }
    if origin == Some(&Origin::Cli) {
        stakes.extend(remember::lacking(run).map(Stake::BrowserEdit));
    }
    for stake in
        replica_volumes::deleted(&changes.plan, &run.survey.snapshot.pods).into_iter().map(Stake::ReplicaVolumes)
    {
        // As a stake, it would make every commit to a scaled service wait for consent.
        if run.target.is_from_git {
            report::warn(&stake.loss().to_string());
        } else {
            stakes.push(stake);
        }
    }
    stakes
}

/// Lists the claims whose data `plan` leaves behind, each with the clause that says so.
pub(super) fn abandoned(run: &Run<'_>, wanted: &Wanted<'_>, plan: &Plan<'_>) -> BTreeMap<String, String> {
    let mut claims = BTreeMap::new();
    for (clause, claim) in super::data::losses(&run.survey, &outcome(run, wanted, plan)) {
        claims.extend(claim.map(|claim| (claim, clause)));
    }
    claims
}

/// Lists the new mounts of old copies, which come after the stakes of [`find`].
///
/// # Errors
/// Fails if the server is unreachable.
pub(super) async fn find_stale(run: &Run<'_>, wanted: &Wanted<'_>, plan: &Plan<'_>) -> anyhow::Result<Vec<Stake>> {
    let outcome = outcome(run, wanted, plan);
    let mut found = stale::mounted(run, &super::data::added(&run.survey, &outcome)).await?;
    found.extend(outcome.copied.iter().filter_map(|path| stale::copied(path)));
    Ok(found.into_iter().map(Stake::Stale).collect())
}

/// Describes the project once `plan` is applied, which may be only a part of what the files say.
fn outcome<'a>(run: &'a Run<'_>, wanted: &Wanted<'_>, plan: &Plan<'a>) -> Outcome<'a> {
    let applied = plan.steps.iter().filter(|it| it.action != Action::Keep).map(|it| it.wanted);
    let mut workloads = Vec::from_iter(applied.filter(|it| objects::is_workload(it)));
    for present in &run.survey.snapshot.workloads {
        if !workloads.iter().chain(&plan.obsolete).any(|it| objects::is_same(it, present)) {
            workloads.push(present);
        }
    }
    let is_filled =
        |name: &str| super::data::claims(&run.survey.contents).any(|it| objects::name(it) == name && has_volume(it));
    let project = &run.selection.project;
    let unfilled = wanted.objects.iter().filter(|it| !is_filled(objects::name(it)));
    let copied = unfilled.filter_map(|it| objects::annotation(it, keys::COMPOSE_PATH));
    // Only the whole project has the claims of the services that are not named.
    let whole = (!run.flags.services.is_empty()).then(|| run.selection.convert_all(&run.target).ok()).flatten();
    Outcome {
        workloads,
        defined: project.all_services().map(|(name, _)| super::data::container_of(name)).collect(),
        claims: whole.into_iter().flat_map(|it| it.claims).map(|it| it.name).collect(),
        copied: copied.map(|path| absolute_path(project, path)).collect(),
        may_be_return: run.target.is_from_git,
    }
}

/// Warns if a volume that `plan` starts has deleted data in the trash. Returns the names of such claims.
pub(super) async fn warn_of_deleted(run: &Run<'_>, plan: &Plan<'_>) -> Vec<String> {
    let created = Vec::from_iter(plan.steps.iter().filter(|it| it.existing.is_none()).map(|it| it.wanted));
    // An adoption brings Docker's data, which is newer than the copies that an `eject` has left in the trash.
    if run.flags.adopt || !created.iter().any(|it| objects::kind(it) == CLAIM.1 || objects::is_workload(it)) {
        return Vec::new();
    }
    // The data is safe either way, so a failure must not stop the project from starting.
    let Ok(Some(found)) = trash::report(run.namespace.client, &run.namespace.name).await else { return Vec::new() };
    let is_new = |left: &Left| is_replaced(left, &run.survey.contents, &created);
    trash::warning(&found, &run.namespace.project, &is_new).iter().for_each(|it| report::warn(it));
    found.left.iter().filter(|it| it.is_in_trash && is_new(it)).map(|it| it.claim.clone()).collect()
}

/// Whether one of the `created` objects brings a new claim in the place of `left`.
fn is_replaced(left: &Left, contents: &[Value], created: &[&Value]) -> bool {
    let is_its_claim = |object: &Value| objects::kind(object) == CLAIM.1 && objects::name(object) == left.claim;
    // The claim for an image's `VOLUME` comes from a controller, once the pod has started.
    let has_its_container =
        |object: &Value| objects::members(object).iter().any(|it| Some(it.0.name()) == left.container.as_deref());
    !contents.iter().any(is_its_claim) && created.iter().any(|it| is_its_claim(it) || has_its_container(it))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use skein_app::loss::{Audience, Decision};

    use super::*;

    #[test]
    fn concerns_keep_their_released_words_and_order() {
        let writes = Stake::Writes { services: vec!["a".into(), "b".into()], loss: Loss::permanent("new words") };
        let mut stakes =
            vec![writes, Stake::LeftBehind("left".into()), Stake::Values("values".into()), Stake::BrowserFiles];
        insert_left_behind(&mut stakes, "renamed".into());
        assert_eq!(
            json!(Vec::from_iter(stakes.iter().map(Stake::concern))),
            json!([
                {"GivesUpWrites": "service \"a, b\" leaves an image that is still watched, which gives up the writes since its update"},
                {"LosesData": "left"},
                {"LosesData": "renamed"},
                {"LosesValues": "values"},
                {"LosesData": "this discards the file and the variables that were entered in the browser, which only secret/files.compose.skein.dev has"},
            ])
        );
        let permanent = Vec::from_iter(stakes.iter().map(|it| it.loss().is_permanent()));
        assert_eq!(permanent, [true, false, false, true, true]);
    }

    #[test]
    fn the_volumes_of_replicas_make_no_script_wait() {
        let decisions = |stakes: &[Stake]| {
            let losses = Vec::from_iter(stakes.iter().map(Stake::loss));
            [Audience::Terminal, Audience::Captured, Audience::Script]
                .map(|audience| matches!(operation(stakes).decide(&losses, audience), Decision::Go(_)))
        };
        let volumes = || Stake::ReplicaVolumes("the data".into());
        assert_eq!(decisions(&[]), [true; 3]);
        assert_eq!(decisions(&[Stake::LeftBehind("left".into()), volumes()]), [false, true, true]);
        assert_eq!(decisions(&[Stake::BrowserFiles, volumes()]), [false, false, true]);
    }

    #[test]
    fn only_a_new_claim_or_a_new_container_starts_beside_deleted_data() {
        let claim = json!({"kind": CLAIM.1, "metadata": {"name": "data"}});
        let workload = json!({"kind": "Deployment", "metadata": {"annotations": {keys::COMPOSE_SERVICES: r#"{"db": "db"}"#}},
            "spec": {"template": {"spec": {"containers": [{"name": "db"}]}}}});
        let named = Left { claim: "data".into(), ..Left::default() };
        let of_image = Left { container: Some("db".into()), ..named.clone() };
        assert!(is_replaced(&named, &[], &[&claim]) && is_replaced(&of_image, &[], &[&workload]));
        assert!(!is_replaced(&named, &[], &[&workload]));
        assert!(!is_replaced(&of_image, std::slice::from_ref(&claim), &[&workload]));
    }
}
