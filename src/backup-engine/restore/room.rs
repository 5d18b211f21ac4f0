//! Finds the deleted volumes that a restore's data would push out of the trash.

use std::path::Path;

use skein_app::at_stake;
use skein_app::kept::{Form, Kept};
use skein_app::loss::Loss;
use skein_backup_policy::drill::room::disk_bytes;
use skein_backup_policy::restore::{Objects, Plan};
use skein_deploy::meter::Size;
use skein_object::kinds;
use skein_object::typed::Node;
use skein_volume_manager::trash::{self, Request};

use super::source::Source;

/// Lists a loss for each node that has a trash, and lacks the room for the data that it may get.
pub fn losses(socket: &Path, plan: &Plan, source: &Source, live: &Objects) -> Vec<Loss> {
    let transfers = plan.steps.iter().filter_map(|step| step.transfer.as_ref());
    // A synchronous volume is on its node twice while it is converted.
    let copies = transfers.flat_map(|it| std::iter::repeat_n(it, 1 + usize::from(it.standby.is_some())));
    let volumes = copies.map(|it| (it.node.as_deref(), source.volume_size(&it.volume)));
    // A host path may be on the disk of the volumes.
    let paths = plan.directories.iter().filter(|it| it.writes() && it.target.place.host_path().is_some());
    let paths = paths.map(|it| (Some(it.target.node.as_str()), source.directory_size(&it.source)));
    let parts = Vec::from_iter(volumes.chain(paths));
    let loss_on = |node: &str| {
        // The server may choose any node for a part that has none.
        let own = parts.iter().filter(|(place, _)| place.is_none_or(|it| it == node)).map(|(_, size)| *size);
        let size = own.reduce(Size::plus)?;
        trash::request(socket, node, &Request::CheckRoom(disk_bytes(size.files, size.bytes))).err()?;
        let items = trash::request(socket, node, &Request::List).ok()?;
        let is_in_trash = |kept: &Kept| kept.form == Form::Deleted && kept.name != kept.volume();
        let trashed = Vec::from_iter(items.iter().filter_map(|item| item.kept(node)).filter(is_in_trash));
        at_stake::room(node, &trashed)
    };
    let nodes = live.iter().filter(|(key, node)| *key.kind == kinds::NODE && Node::of(node).is_ready());
    // A node that hangs must not add its timeout to the others'.
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(nodes.map(|(key, _)| scope.spawn(|| loss_on(&key.name))));
        threads.into_iter().filter_map(|thread| thread.join().expect("a request does not panic")).collect()
    })
}
