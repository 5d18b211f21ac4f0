//! The markup of the log view and the terminal, which the script brings to life.

use maud::{Markup, html};

use skein_app::{App, Source};
use skein_object::Key;

/// Returns the merged logs of a pod, or of the pods of a workload or a Service.
pub fn logs(key: &Key) -> Markup {
    log_view(&format!("{}/{}", key.kind, key.name), &key.namespace, "", false)
}

/// Returns the merged logs of one service of an app, or of all if `service` is empty.
pub fn app_logs(app: &App, service: &str) -> Markup {
    let object = format!("{}{}", crate::logs::APP_PREFIX, app.name);
    log_view(&object, &app.namespace, service, app.source == Source::Compose)
}

fn log_view(object: &str, namespace: &str, service: &str, is_compose: bool) -> Markup {
    html! {
        section.w-logs id={ "logs-" (namespace) "/" (object) } data-keep data-widget="logs" aria-label="Logs"
            data-object=(object) data-namespace=(namespace) data-service=(service) data-compose[is_compose] {
            div.w-bar {
                input type="search" name="q" placeholder="Search the logs" aria-label="Search the logs" maxlength="200";
                label { input type="checkbox" name="follow" checked; " Follow" }
                label { input type="checkbox" name="wrap" checked; " Wrap" }
                @if !is_compose { label { input type="checkbox" name="previous"; " Previous run" } }
                button type="button" name="save" { "Download" }
            }
            p.w-state role="status" {}
            div.w-lines.wrap role="log" aria-live="off" aria-label="Log lines" tabindex="0" {}
        }
    }
}

/// Returns a terminal for one of a pod's containers, which connects on request.
pub fn terminal(pod: &Key, containers: &[String]) -> Markup {
    const KEYS: [(&str, &str); 5] = [("Esc", "27"), ("Tab", "9"), ("Ctrl+C", "3"), ("Ctrl+D", "4"), ("Up", "16")];
    html! {
        section.w-terminal id={ "terminal-" (pod) } data-keep data-widget="terminal" aria-label="Terminal"
            data-pod=(pod.name) data-namespace=(pod.namespace) {
            form.w-bar {
                select name="container" aria-label="Container" hidden[containers.len() == 1] {
                    @for name in containers { option { (name) } }
                }
                input name="command" placeholder="bash, or else sh" aria-label="Command" autocapitalize="off"
                    autocomplete="off" spellcheck="false";
                button.primary name="connect" { "Connect" }
            }
            p.w-state role="status" { "Not connected." }
            div.w-screen {
                div.w-scrolled {}
                div.w-rows role="log" aria-label="Terminal output" {}
                textarea aria-label="Terminal input. Shift+Tab leaves it." autocapitalize="off" autocomplete="off"
                    autocorrect="off" spellcheck="false" rows="1" disabled {}
            }
            div.w-keys { @for (label, code) in KEYS { button type="button" data-code=(code) { (label) } } }
        }
    }
}
