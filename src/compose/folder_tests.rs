//! Records folders, and replays edits without them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::convert::{Conversion, Target, convert};
use crate::folder::{Up, record, revise};
use crate::load::{Options, load};
use crate::project::Project;
use crate::remembered::Remembered;

const FILE: &str = "include: [db/compose.yaml]
services:
  web:
    image: web:${TAG}
    env_file: web.env
    environment: [FROM_SHELL]
    secrets: [key]
    volumes: [./data:/data, ./site.conf:/etc/site.conf:ro]
secrets: {key: {file: key.txt}}
";

type Disk = BTreeMap<PathBuf, Vec<u8>>;

fn disk(file: &str) -> Disk {
    let files = [
        ("compose.yaml", file),
        (".env", "TAG=1\nOTHER=never\nUNUSED=${OTHER}\nPART=part\n"),
        ("web.env", "WHOLE=${PART}-whole\n"),
        ("db/compose.yaml", "services: {db: {image: 'db:${DB_TAG}'}}"),
        ("db/.env", "DB_TAG=2\nDB_UNUSED=never\n"),
        ("key.txt", "never"),
        ("site.conf", "never"),
        ("data/rows", "never"),
    ];
    files.into_iter().map(|(name, text)| (PathBuf::from("/shop").join(name), text.into())).collect()
}

fn project(disk: &Disk) -> (Options, Project) {
    let environment = [("FROM_SHELL", "shell"), ("CLOUD_TOKEN", "never")].map(|(a, b)| (a.into(), b.into())).into();
    let options = Options { working_dir: "/shop".into(), environment, ..Options::default() };
    let project = load(&options, disk).unwrap();
    (options, project)
}

/// Returns what an `up` remembers and applies.
fn up(disk: &Disk, target: &Target) -> (Remembered, Vec<Value>) {
    let (options, project) = project(disk);
    let up = Up { project: &project, loaded: &project.model, options: &options, services: Vec::new(), target };
    let plain = Remembered { files: texts(disk), ..Remembered::default() };
    (record(&plain, &up, disk).unwrap(), convert(&project, target, disk).unwrap().objects)
}

fn texts(disk: &Disk) -> Vec<(String, String)> {
    let text = |name: &str| String::from_utf8(disk[&PathBuf::from("/shop").join(name)].clone()).unwrap();
    ["compose.yaml", "db/compose.yaml"].map(|name| (name.to_owned(), text(name))).into()
}

fn edit(last: &Remembered, file: &str, typed: &str) -> Remembered {
    let mut edited = last.clone();
    edited.files[0].1 = file.into();
    let mut revised = revise(&edited, typed).unwrap().0;
    revised.note_edit(last);
    revised
}

fn replay(remembered: &Remembered, objects: &[Value]) -> Conversion {
    let folder = remembered.folder.as_ref().unwrap();
    let files = folder.files(remembered);
    let replay = Some(folder.replay(remembered, objects));
    let target = Target { local_node: folder.node.clone(), replay, ..Target::default() };
    convert(&load(&folder.options(), &files).unwrap(), &target, &files).unwrap()
}

fn on_node() -> Target {
    Target { local_node: Some("a".into()), ..Target::default() }
}

#[test]
fn a_replay_gives_the_objects_of_up_and_keeps_nothing_that_is_unused_or_mounted() {
    for target in [on_node(), Target::default()] {
        let (remembered, objects) = up(&disk(FILE), &target);
        let stored: Remembered = serde_json::from_value(json!(remembered)).unwrap();
        assert_eq!(replay(&stored, &objects).objects, objects);
        assert_eq!(json!(stored.values()), json!({"FROM_SHELL": "shell", "PART": "part", "TAG": "1"}));
        let contents = &json!(stored)["folder"]["recording"]["contents"];
        // The second is `DB_TAG=2`.
        assert_eq!(
            *contents,
            json!({"/shop/web.env": "V0hPTEU9JHtQQVJUfS13aG9sZQo=", "/shop/db/.env": "REJfVEFHPTIK"})
        );
    }
}

#[test]
fn a_typed_variable_overrules_the_shell_and_reaches_an_env_file_that_is_the_dotenv() {
    let file = FILE.replace("web.env", ".env");
    let (remembered, _) = up(&disk(&file), &on_node());
    let revised = edit(&remembered, &file, "FROM_SHELL=typed\nTAG=3\nNEW=${TAG}x");
    let folder = revised.folder.as_ref().unwrap();
    let model = load(&folder.options(), &folder.files(&revised)).unwrap().model;
    let web = &model["services"]["web"];
    assert_eq!(web["image"], "web:3");
    assert_eq!(["FROM_SHELL", "NEW", "OTHER"].map(|name| &web["environment"][name]), ["typed", "3x", "never"]);
}

#[test]
fn only_what_up_has_mounted_becomes_a_host_path() {
    let (remembered, objects) = up(&disk(FILE), &on_node());
    let file = FILE.replace("[./data:/data,", "[./data:/data, ./data/part:/part, ./db:/new,");
    let binds = replay(&edit(&remembered, &file, ""), &objects).binds;
    let on_host = Vec::from_iter(binds.iter().filter(|it| it.claim.is_none()).map(|it| it.path.to_str().unwrap()));
    assert_eq!(on_host, ["/shop/data", "/shop/data/part", "/shop/site.conf"]);
}

#[test]
fn a_folder_lacks_an_edit_until_it_has_it_or_was_saved_to() {
    let lacking = |last: &Remembered, disk: &Disk| last.lacking(&project(disk).1, &texts(disk));
    let (remembered, _) = up(&disk(FILE), &on_node());
    assert!(!edit(&remembered, FILE, "TAG=1").has_unsaved_edit());
    let file = format!("{FILE}# edited\n");
    let mut edited = edit(&edit(&remembered, &file, ""), &file, "TAG=3");
    assert_eq!(lacking(&edited, &disk(FILE)), ["compose.yaml", "the variable TAG"]);
    assert_eq!(lacking(&edited, &disk(&file.replace('\n', "\r\n"))), ["the variable TAG"]);
    let mut later = disk(&format!("{file}# and by hand\n"));
    assert_eq!(lacking(&edited, &later).len(), 2);
    edited.edit.saved_in = Some("/shop".into());
    assert_eq!(lacking(&edited, &later), ["the variable TAG"]);
    later.insert("/shop/.env".into(), "TAG=5".into());
    assert!(lacking(&edited, &later).is_empty());
    assert_eq!(lacking(&edited, &disk(FILE)).len(), 2);
    assert!(edit(&edited, &file, "TAG=4").has_unsaved_edit());
}

#[test]
fn a_file_of_variables_that_is_remembered_in_part_is_no_env_file() {
    let (last, _) = up(&disk(FILE), &Target::default());
    for (env_file, expected) in [("web.env", None), (".env", Some("/shop/.env")), ("db/.env", Some("/shop/db/.env"))] {
        let revised = edit(&last, &FILE.replace("web.env", env_file), "");
        let folder = revised.folder.as_ref().unwrap();
        let project = load(&folder.options(), &folder.files(&revised)).unwrap();
        assert_eq!(folder.partial_env_file(&project).and_then(|path| path.to_str()), expected);
    }
}
