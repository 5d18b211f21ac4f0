//! Checks the commands against the table of losses.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use clap::{Command, CommandFactory as _};

use skein_app::loss::{HARMLESS_COMMANDS, Operation};

/// Returns every command that can be run, hidden ones too, by its words after `agent`.
fn commands() -> BTreeMap<String, Command> {
    let mut found = BTreeMap::new();
    let mut pending = vec![(Vec::new(), crate::Cli::command())];
    while let Some((words, command)) = pending.pop() {
        for child in command.get_subcommands() {
            pending.push(([&words[..], &[child.get_name().to_owned()]].concat(), child.clone()));
        }
        if !command.is_subcommand_required_set() {
            found.insert(words.join(" "), command);
        }
    }
    found
}

fn in_table() -> BTreeSet<&'static str> {
    Operation::ALL.iter().flat_map(|it| it.rule().commands).copied().collect()
}

/// Returns the code in `dir`, apart from the files named `except` and this one.
fn sources(dir: &Path, except: &str) -> String {
    let read = |path: &Path| match path.extension() {
        _ if path.is_dir() => sources(path, except),
        Some(it) if it == "rs" && !path.ends_with(except) && !path.ends_with("loss_tests.rs") => {
            fs::read_to_string(path).unwrap()
        }
        _ => String::new(),
    };
    fs::read_dir(dir).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

#[test]
fn every_command_is_in_the_table_or_declared_harmless() {
    let all = commands();
    let declared = Vec::from_iter(in_table().into_iter().chain(HARMLESS_COMMANDS.iter().copied()));
    let unclear = Vec::from_iter(all.keys().filter(|name| declared.iter().filter(|it| it == name).count() != 1));
    assert!(unclear.is_empty(), "add each to either table.rs or harmless.rs in src/app/loss: {unclear:?}");
    let stale = Vec::from_iter(declared.iter().filter(|name| !all.contains_key(**name)));
    assert!(stale.is_empty(), "src/app/loss names commands that do not exist: {stale:?}");
}

#[test]
fn every_command_that_asks_takes_yes() {
    let all = commands();
    let is_yes = |flag: &clap::Arg| flag.get_long() == Some("yes") && flag.get_short() == Some('y');
    let without = Vec::from_iter(in_table().into_iter().filter(|name| !all[*name].get_arguments().any(is_yes)));
    assert!(without.is_empty(), "these need -y and --yes: {without:?}");
}

#[test]
fn every_row_of_a_command_is_applied() {
    // The plans of `up`, `down` and `restore` choose their own rows.
    let code = [".", "../deploy", "../backup-engine"].map(|dir| sources(Path::new(dir), "tests.rs")).concat();
    let used = code.split("Operation::").filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric()).next());
    let used = BTreeSet::from_iter(used);
    let is_unused = |it: &&Operation| !it.rule().commands.is_empty() && !used.contains(&*format!("{it:?}"));
    let unused = Vec::from_iter(Operation::ALL.iter().filter(is_unused));
    assert!(unused.is_empty(), "no command passes these to `prompt::consent`: {unused:?}");
}

#[test]
fn only_the_prompt_asks() {
    let code = sources(Path::new("."), "prompt.rs");
    for question in ["[y/N]", "stdin().read_line", ".agreed()"] {
        assert!(!code.contains(question), "call `prompt::consent` instead of using {question}");
    }
}
