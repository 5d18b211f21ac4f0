//! `agent install` and `agent uninstall`: the agent as a service of systemd.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use serde_yaml_ng::{Mapping, Value};

use crate::agent::admin::vacate;
use crate::agent::bootstrap::checks;
use crate::agent::{self, Ticket};
use crate::config::{self, Config, typed};

const UNIT: &str = "skein.service";
/// Where the package has the unit and the program, and where the program goes without one.
const PACKAGED_UNIT: &str = "/lib/systemd/system/skein.service";
const PACKAGED: &str = "/usr/bin/agent";
const PROGRAM: &str = "/usr/local/bin/agent";
const DEFAULTS: (&str, &str) = ("/etc/default/skein", include_str!("../../packaging/default"));
/// What the package has too, in other places.
const FILES: [(&str, &str); 4] = [
    ("/etc/systemd/system/skein.service", include_str!("../../packaging/skein.service")),
    ("/etc/systemd/network/10-skein.network", include_str!("../../packaging/10-skein.network")),
    ("/etc/systemd/network/10-skein.link", include_str!("../../packaging/10-skein.link")),
    ("/etc/NetworkManager/conf.d/skein.conf", include_str!("../../packaging/skein.conf")),
];

/// Has the agent run from now on and after every boot. `flags`: the settings that were given, to be kept in the file.
pub fn install(config: &Config, flags: &[(String, String)], ticket: Option<&Ticket>) -> anyhow::Result<()> {
    checks::root()?;
    ensure!(
        has_systemd(),
        "this machine does not run systemd: have its own way start `agent up`, and again when it ends"
    );
    let settings = with(&typed::text(config::FILE.as_ref()).unwrap_or_default(), flags)?;
    if ticket.is_some() {
        ensure!(
            systemctl(&["is-active", UNIT]).is_err(),
            "the agent runs here already: to join another cluster, `agent uninstall` first"
        );
        tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(agent::enter(config, ticket))?;
    }
    if !flags.is_empty() {
        write(config::FILE, settings.as_bytes(), 0o644)?;
    }
    if !Path::new(PACKAGED_UNIT).exists() {
        write(PROGRAM, &std::fs::read("/proc/self/exe")?, 0o755)?;
        let defaults = [DEFAULTS].into_iter().filter(|(path, _)| !Path::new(path).exists());
        for (path, text) in FILES.into_iter().chain(defaults) {
            write(path, text.replace(PACKAGED, PROGRAM).as_bytes(), 0o644)?;
        }
        systemctl(&["daemon-reload"])?;
    }
    // They may not be there.
    Command::new("nmcli").args(["general", "reload", "conf"]).output().ok();
    Command::new("networkctl").arg("reload").output().ok();
    systemctl(&["enable", UNIT])?;
    systemctl(&["restart", UNIT]).context("the agent does not start; `journalctl -u skein` says why")?;
    println!("the agent runs, and starts with this machine");
    if agent::admin::invite::trusted(&config.data).is_ok() {
        println!("  agent status\n  export KUBECONFIG={}", config.data.join("kubeconfig").display());
    }
    Ok(())
}

/// Returns a file of settings with more of them. What stands there stays as it was typed.
fn with(text: &str, flags: &[(String, String)]) -> anyhow::Result<String> {
    let there: Mapping = serde_yaml_ng::from_str::<Option<_>>(text).context(config::FILE)?.unwrap_or_default();
    let mut text = if text.is_empty() || text.ends_with('\n') { text.to_owned() } else { format!("{text}\n") };
    for (name, value) in flags {
        match there.get(name) {
            None => text += &format!("{name}: {}\n", serde_json::to_string(value)?),
            Some(Value::String(same)) if same == value => {}
            Some(_) => bail!("{} has `{name}` already: change it there", config::FILE),
        }
    }
    Ok(text)
}

/// Stops the agent, and removes all that it and [`install`] have put on this machine.
pub fn uninstall(config: Config, force: bool, delete_volumes: bool) -> anyhow::Result<()> {
    checks::root()?;
    if !force {
        vacate::is_alone(&config)?;
    }
    let (volumes, is_ours) = (config.volumes.clone(), config.volumes == config.data.join("volumes"));
    ensure!(
        is_ours || !delete_volumes,
        "--volumes names {}, which may hold more than volumes: delete that yourself",
        volumes.display()
    );
    if has_systemd() && systemctl(&["cat", UNIT]).is_ok() {
        systemctl(&["disable", "--now", UNIT])?;
        systemctl(&["reset-failed", UNIT]).ok();
    }
    let data = config.data.clone();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(vacate::vacate(config, force))?;
    if delete_volumes {
        skein_io::safe_fs::unless_gone(std::fs::remove_dir_all(&volumes))?;
        std::fs::remove_dir(data).ok();
    }
    let is_packaged = Path::new(PACKAGED_UNIT).exists();
    // Another program may be called so.
    let has_program = Path::new(FILES[0].0).exists();
    let unpackaged =
        [DEFAULTS.0].into_iter().filter(|_| !is_packaged).chain([PROGRAM].into_iter().filter(|_| has_program));
    for path in FILES.map(|(path, _)| path).into_iter().chain([config::FILE]).chain(unpackaged) {
        skein_io::safe_fs::unless_gone(std::fs::remove_file(path))
            .with_context(|| format!("{path} cannot be deleted"))?;
    }
    Path::new(config::FILE).parent().map(std::fs::remove_dir);
    systemctl(&["daemon-reload"]).ok();
    println!(
        "Skein's pods, network and state are gone{}",
        if is_packaged { "; `apt purge skein` removes the program" } else { "" }
    );
    if volumes.exists() {
        println!("Volumes stay in {}", volumes.display());
    }
    Ok(())
}

fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}

fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    let done = Command::new("systemctl").args(arguments).output().context("systemctl")?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "systemctl {}: {}", arguments.join(" "), said.lines().next().unwrap_or_default());
    Ok(())
}

/// Replaces a file at once, even that of a program that runs.
fn write(path: &str, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    let written = || {
        let draft = format!("{path}.new");
        Path::new(path).parent().map(std::fs::create_dir_all).transpose()?;
        std::fs::write(&draft, bytes)?;
        std::fs::set_permissions(&draft, std::fs::Permissions::from_mode(mode))?;
        std::fs::File::open(&draft)?.sync_all()?;
        std::fs::rename(draft, path)
    };
    written().with_context(|| format!("{path} cannot be written"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_added_to_what_was_typed_and_replace_nothing() {
        let flags = [("api-name".to_owned(), "a,b\nacme: x".to_owned())];
        let text = with("# mine\napi-port: 6444", &flags).unwrap();
        assert_eq!(text, "# mine\napi-port: 6444\napi-name: \"a,b\\nacme: x\"\n");
        assert_eq!(with(&text, &flags).unwrap(), text);
        assert!(
            with(&text, &[("api-port".into(), "1".into())]).unwrap_err().to_string().contains("has `api-port` already")
        );
    }
}
