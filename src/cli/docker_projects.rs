//! The Compose projects that this machine's Docker runs itself, for the end of `agent apps`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use skein_app::project::is_project_name;
use skein_object::text::{items, printable, quote};
use skein_runtime::docker::local::LocalDocker;
use skein_runtime::docker::local::others::{Listed, PROJECT};

/// The longest wait for a Docker that the command does not need.
const GLANCE_TIMEOUT: Duration = Duration::from_secs(2);

const ONE_OFF: &str = "com.docker.compose.oneoff";
const WORKING_DIR: &str = "com.docker.compose.project.working_dir";
const CONFIG_FILES: &str = "com.docker.compose.project.config_files";
const ENV_FILES: &str = "com.docker.compose.project.environment_file";
/// The files that Compose finds by itself, unless there are several of them.
const USUAL_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// Describes the running projects that are not `known`. Empty if there are none, or Docker does not answer.
pub async fn paragraph(docker: &LocalDocker, known: &[&str]) -> String {
    let Ok(Ok(Some(running))) = tokio::time::timeout(GLANCE_TIMEOUT, docker.get("/containers/json")).await else {
        return String::new();
    };
    // The project's variables may come from the user's environment.
    let agent = if std::env::var_os("SUDO_USER").is_some() { "sudo -E agent" } else { "agent" };
    describe(items(&running), known, agent)
}

fn describe(running: &[Value], known: &[&str], agent: &str) -> String {
    let mut commands = BTreeMap::new();
    for container in running.iter().map(Listed::of).filter(|it| !it.is_of_pod()) {
        // Any container of an image that Compose built inherits the project's label, but not this one.
        let is_service = container.labels().get(ONE_OFF).is_some_and(|it| it.eq_ignore_ascii_case("false"));
        let project = container.labels().get(PROJECT).filter(|name| is_project_name(name) && !known.contains(name));
        if let Some(project) = project.filter(|_| is_service) {
            commands.entry(project).or_insert_with(|| adoption(container, project, agent));
        }
    }
    let heading = match commands.len() {
        0 => return String::new(),
        1 => "Docker itself runs 1 project on this machine. To take it over with its data:".to_owned(),
        count => format!("Docker itself runs {count} projects on this machine. To take one over with its data:"),
    };
    let width = commands.keys().map(|name| name.len()).max().unwrap_or_default();
    let lines = commands.iter().map(|(name, command)| printable(&format!("  {name:width$}  {command}")));
    std::iter::once(heading).chain(lines).map(|line| line + "\n").collect()
}

/// Returns the command that adopts a container's project, from the files that Docker Compose has noted on it.
fn adoption(container: Listed<'_>, project: &str, agent: &str) -> String {
    let label = |key: &str| container.labels().get(key).unwrap_or_default();
    let dir = Path::new(label(WORKING_DIR));
    let paths = |key: &str| {
        let all = label(key).split(',').filter(|it| !it.is_empty()).map(Path::new);
        Vec::from_iter(all.map(|path| path.strip_prefix(dir).unwrap_or(path).to_string_lossy().into_owned()))
    };
    let mut words = vec![format!("{agent} compose")];
    if dir.file_name().is_none_or(|name| name != project) {
        words.push(format!("-p {}", quote(project)));
    }
    let files = paths(CONFIG_FILES);
    if !matches!(&files[..], [only] if USUAL_FILES.contains(&only.as_str())) {
        // The first file's folder would otherwise count as the project's.
        let is_elsewhere = files.first().is_some_and(|it| it.contains('/'));
        words.extend(is_elsewhere.then(|| "--project-directory .".to_owned()));
        words.extend(files.iter().map(|file| format!("-f {}", quote(file))));
    }
    words.extend(paths(ENV_FILES).iter().map(|file| format!("--env-file {}", quote(file))));
    let command = format!("{} up -d --adopt", words.join(" "));
    if dir.is_absolute() { format!("cd {} && {command}", quote(label(WORKING_DIR))) } else { command }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn container(project: &str, dir: &str, files: &str) -> Value {
        json!({"Names": ["/c"], "Labels": {PROJECT: project, ONE_OFF: "False", WORKING_DIR: dir, CONFIG_FILES: files}})
    }

    #[test]
    fn each_project_has_one_line_with_the_flags_that_it_was_started_with() {
        let wiki = container("wiki", "/srv/wiki", "/srv/wiki/compose.yaml");
        let mut dns = container("dns", "/srv/my dns", "/srv/my dns/a.yml,/srv/my dns/b.yml");
        dns["Labels"][ENV_FILES] = "/etc/dns.env".into();
        let built = json!({"Names": ["/c"], "Labels": {PROJECT: "built"}});
        let all = [wiki.clone(), wiki, dns, built, container("adopted", "/srv/adopted", "")];
        let expected = "Docker itself runs 2 projects on this machine. To take one over with its data:\n  \
             dns   cd '/srv/my dns' && agent compose -p dns -f a.yml -f b.yml --env-file /etc/dns.env up -d --adopt\n  \
             wiki  cd /srv/wiki && agent compose up -d --adopt\n";
        assert_eq!(describe(&all, &["adopted"], "agent"), expected);
        assert_eq!(describe(&all[3..], &["adopted"], "agent"), "");
    }

    #[test]
    fn a_label_controls_neither_the_terminal_nor_the_shell() {
        let text = describe(&[container("a", "/x/$(id)\u{1b}[2J/a", "compose.yaml")], &[], "agent");
        assert!(text.contains("cd '/x/$(id)") && !text.contains('\u{1b}'), "{text}");
    }
}
