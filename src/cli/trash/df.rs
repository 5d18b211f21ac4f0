//! `agent volume df`: prints the disk use by app and by machine.

use anyhow::ensure;
use futures_util::future::join_all;
use serde_json::{Value, json};

use skein_app::kept::size;
use skein_app::space::{Disk, Figure, Gap, Space};
use skein_client::{Client, wait};
use skein_insight::apps::{AppSpace, holds_volumes};
use skein_object::text::printable;

use super::{Depth, Nodes};
use crate::apps;
use crate::what_if::table;

/// One machine's row.
struct Machine<'a> {
    name: &'a str,
    figures: [Figure; 5],
    disk: Option<Disk>,
}

impl Nodes {
    /// Prints the sums. `named` is the app that the scope was narrowed to.
    pub fn df(&self, named: Option<&str>, as_json: bool) -> anyhow::Result<()> {
        let answers = self.survey(Depth::Everything)?;
        let mut space = answers.survey.space();
        space.gaps.extend(answers.unsearched.into_iter().map(|node| (node, Gap::Unsearched)));
        let client = self.agent.client()?;
        let parameters = [("safety", "false"), ("namespace", self.scope.namespace.as_deref().unwrap_or_default())];
        let listing = wait(apps::fetch(&client, &parameters))?;
        let apps = AppSpace::all(&space, &listing.apps, self.scope.node.as_deref());
        let has_asked_all = space.gaps.is_empty() && self.scope.node.is_none();
        if let Some(name) = named.filter(|_| listing.apps.is_empty() && has_asked_all) {
            ensure!(!apps.is_empty(), "there is no app {name:?}, and no data of one; `agent apps` lists them");
        }
        let machines = wait(async { Ok(join_all(self.names.iter().map(|it| machine(&client, &space, it))).await) })?;
        if as_json {
            println!("{:#}", describe(&apps, &machines));
        } else {
            print!("{}", tables(&apps, &machines));
        }
        space.notes().iter().for_each(|note| eprintln!("warning: {}", printable(note)));
        Ok(())
    }
}

async fn machine<'a>(client: &Client, space: &Space, name: &'a str) -> Machine<'a> {
    // A second wait for a silent node would only double the time.
    let disk = match space.gaps.get(name) {
        Some(Gap::Silent) => None,
        _ => disk_of(client, name).await,
    };
    Machine { name, figures: space.on(name).figures(), disk }
}

async fn disk_of(client: &Client, name: &str) -> Option<Disk> {
    let node = client.get(&format!("/api/v1/nodes/{name}")).await.ok()?;
    let statistics = client.get(&Disk::path(name)).await.ok()?;
    Disk::of(&statistics).filter(|disk| holds_volumes(*disk, &node))
}

fn tables(apps: &[AppSpace], machines: &[Machine<'_>]) -> String {
    let row = |name: &str, figures: [Figure; 5], last: String| {
        Vec::from_iter([name.to_owned()].into_iter().chain(figures.map(|it| it.text(size))).chain([last]))
    };
    let of_app = |app: &AppSpace| {
        let is_unique = apps.iter().filter(|it| it.name == app.name).count() == 1;
        let name = if is_unique { app.name.clone() } else { format!("{} -n {}", app.name, app.namespace) };
        row(&name, app.figures(), app.unmeasured.join(", "))
    };
    let of_machine = |machine: &Machine<'_>| {
        let free = machine.disk.map(|it| format!("{} of {}", size(it.available), size(it.capacity)));
        row(machine.name, machine.figures, free.unwrap_or_else(|| "unknown".to_owned()))
    };
    let headers = |first, last| [first, "VOLUMES", "REPLICAS", "CHECKPOINTS", "KEPT", "TOTAL", last];
    let by_app = table(&headers("APP", "NOT MEASURED"), apps.iter().map(of_app).collect());
    let by_machine = table(&headers("MACHINE", "DISK FREE"), machines.iter().map(of_machine).collect());
    if by_app.is_empty() { by_machine } else { format!("{by_app}\n{by_machine}") }
}

fn describe(apps: &[AppSpace], machines: &[Machine<'_>]) -> Value {
    let with = |mut row: Value, figures: [Figure; 5]| {
        for (column, figure) in Space::COLUMNS.into_iter().zip(figures) {
            let bytes = (!figure.is_partial).then_some(figure.known);
            row[column.to_lowercase()] = json!({"bytes": bytes, "atLeast": figure.known});
        }
        row
    };
    let of_app = |app: &AppSpace| {
        with(json!({"name": app.name, "namespace": app.namespace, "notMeasured": app.unmeasured}), app.figures())
    };
    let of_machine = |machine: &Machine<'_>| {
        let disk = machine.disk.map(|it| json!({"bytes": it.capacity, "freeBytes": it.available}));
        with(json!({"name": machine.name, "disk": disk}), machine.figures)
    };
    let apps = Vec::from_iter(apps.iter().map(of_app));
    let machines = Vec::from_iter(machines.iter().map(of_machine));
    json!({"apps": apps, "machines": machines})
}
