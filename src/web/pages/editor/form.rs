//! The editor's markup, which the script brings to life, and the read-only view of an app's files.

use hyper::StatusCode;
use maud::{Markup, html};

use skein_app::App;
use skein_compose::remembered::Remembered;
use skein_object::kinds::DEPLOYMENT;

use super::input::{MAX_FILE_BYTES, MAX_VARIABLES_BYTES, file_field};
use super::project::Project;
use crate::backend::Failure;
use crate::pages::context::{Content, Context};
use crate::pages::parts::{Tone, heading, notice, prose, section};

const EXAMPLE: &str = "services:\n  web:\n    image: nginx\n    ports: [\"8080:80\"]";

/// Returns whether the user may deploy in any namespace.
pub fn may_create(context: &Context<'_>) -> bool {
    [""].iter().chain(&context.namespaces).any(|name| context.viewer.may("create", &DEPLOYMENT, "", name, ""))
}

/// Renders the page of a new app.
///
/// # Errors
/// 403 if the user may deploy nowhere.
pub fn new_page(context: &Context<'_>) -> Result<Content, Failure> {
    if !may_create(context) {
        return Err(Failure::new(StatusCode::FORBIDDEN, "You may not create Deployments in any namespace."));
    }
    let body = html! {
        (heading("New app", "Paste a Compose file. Nothing changes until you have seen the plan."))
        (editor(context, &Project::default()))
    };
    Ok(Content::new("New app", body))
}

/// Renders an app's files: in the editor, or else with the reason why they cannot be edited.
///
/// # Errors
/// As [`Project::read`].
pub fn tab(context: &Context<'_>, app: &App) -> Result<Markup, Failure> {
    let project = Project::of(context.viewer, app)?;
    let other = if project.has_workloads { "" } else { " You can also create a new app of this name on its volumes." };
    let obstacle = project.refusal().map(|reason| reason + other);
    let Some(reason) = project.git_refusal().or(obstacle) else { return Ok(editor(context, &project)) };
    Ok(html! {
        (notice(Tone::Idle, prose(&reason)))
        @for (path, text) in &project.files { (read_only(path, text)) }
        @if !project.unknown_variables.is_empty() {
            (section("Variables", html! { p { @for name in &project.unknown_variables { span.tag { (name) } " " } } }))
        }
    })
}

fn read_only(path: &str, text: &str) -> Markup {
    section(path, html! { pre.panel.yaml tabindex="0" role="region" aria-label=(path) { (text) } })
}

/// Renders the files of a project from `up`, and says how they relate to its folder.
fn recorded_files(recorded: &Remembered) -> Markup {
    let Some(folder) = &recorded.folder else { return html! {} };
    let place = html! { code { (folder.dir.display()) } @if let Some(node) = &folder.node { " on " (node) } };
    html! {
        input type="hidden" name="folder" value="true";
        @if recorded.has_unsaved_edit() {
            (notice(Tone::Warn, html! {
                "This app was edited here. Run " code { "agent compose save" } " in " (place) ", or the next "
                code { "up" } " there replaces the edit."
            }))
        } @else {
            p.muted { "This app comes from " (place) ". Its mounted folders and other files stay as they are." }
        }
        @for (index, (name, text)) in recorded.files.iter().enumerate() {
            @if folder.owns(name) {
                h2 { @if index == 0 { "Compose file: " } (name) }
                (code(&file_field(index, name), name, if index == 0 { 20 } else { 8 }, MAX_FILE_BYTES, "", text))
            } @else {
                (read_only(name, text))
            }
        }
    }
}

fn editor(context: &Context<'_>, project: &Project) -> Markup {
    let file = project.files.first().map_or("", |it| &it.1);
    html! {
        section.w-editor id={ "editor-" (project.version) } data-keep data-widget="editor" aria-label="Editor"
            data-draft={ (project.namespace) " " (context.viewer.user().name) } {
            form autocomplete="off" autocapitalize="off" spellcheck="false" { fieldset {
                @if project.name.is_empty() {
                    h2 { "Name" }
                    input name="app" aria-label="Name" placeholder="my-app" required;
                }
                @if let Some(recorded) = &project.recorded {
                    (recorded_files(recorded))
                } @else {
                    h2 { "Compose file" }
                    (code("file", "Compose file", 20, MAX_FILE_BYTES, EXAMPLE, file))
                }
                h2 { "Variables" }
                @if !project.variables.is_empty() {
                    div.panel.padded.w-stored { @for name in project.variables.keys() {
                        div.action {
                            code { (name) } span.tag { "stored" }
                            label { input type="checkbox" name={ "remove:" (name) } aria-label={ "Remove " (name) }; " Remove" }
                        }
                    } }
                }
                p.muted { "Add or replace variables as in a " code { ".env" } " file. They are stored in a Secret, and never shown again." }
                (code("variables", "Variables", 4, MAX_VARIABLES_BYTES, "DB_PASSWORD='…'", ""))
                div.buttons {
                    @if !project.name.is_empty() { input type="hidden" name="app" value=(project.name); }
                    input type="hidden" name="base" value=(project.version);
                    button.primary { "Review" }
                    span.w-draft hidden { "A draft in this browser " button type="button" { "Discard" } }
                }
            } }
            form.w-review tabindex="-1" aria-label="Review" aria-live="polite" {}
        }
    }
}

fn code(name: &str, label: &str, rows: u8, max_bytes: usize, example: &str, text: &str) -> Markup {
    html! {
        div.panel.w-code {
            pre aria-hidden="true" {}
            // The parser drops a first line break, which must not be the file's.
            textarea name=(name) aria-label=(label) rows=(rows) wrap="off" placeholder=(example) data-max-bytes=(max_bytes) { "\n" (text) }
        }
    }
}
