//! `agent compose config` and `convert`.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;

use anyhow::Context as _;
use serde_json::json;

use skein_compose::Project;
use skein_compose::convert::{self, Conversion, names};
use skein_compose::load::{self, Format, Options};
use skein_deploy::compose::report;
use skein_deploy::compose::source;

use super::args::{Config, Output};
use crate::findings;

/// Runs `config`.
pub fn print_model(options: &Options, args: &Config) -> anyhow::Result<()> {
    let options = Options {
        no_interpolate: args.no_interpolate,
        no_normalize: args.no_normalize,
        no_path_resolution: args.no_path_resolution,
        no_consistency: args.no_consistency,
        no_env_resolution: args.no_env_resolution,
        ..options.clone()
    };
    let project = source::load(&options, &args.names, false)?;
    report::warnings(&project.warnings);
    let format = if args.output.format == "json" { Format::Json } else { Format::Yaml };
    let text = match listing(&project, args) {
        Some(lines) => lines.into_iter().map(|line| line + "\n").collect(),
        None => load::print(&project, &options, format),
    };
    write(&args.output, &text)
}

/// Returns the lines that a flag such as `--services` asks for.
fn listing(project: &Project, args: &Config) -> Option<Vec<String>> {
    let model = project.view();
    if args.services {
        Some(source::service_names(project))
    } else if args.volumes {
        Some(model.volumes().keys().map(str::to_owned).collect())
    } else if args.networks {
        Some(model.networks().keys().map(str::to_owned).collect())
    } else if args.profiles {
        let profiles = project.all_services().flat_map(|(_, service)| service.profiles());
        let mut profiles: Vec<_> = profiles.map(str::to_owned).collect();
        profiles.sort();
        profiles.dedup();
        Some(profiles)
    } else if args.images {
        Some(model.services().iter().map(|(name, service)| names::image_name(&project.name, name, service)).collect())
    } else {
        args.environment.then(|| project.environment.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }
}

/// Runs `convert`.
pub fn print_objects(conversion: &Conversion, output: &Output) -> anyhow::Result<()> {
    report::warnings(&conversion.warnings);
    let text = match output.format.as_str() {
        "json" => format!("{:#}\n", json!({"apiVersion": "v1", "kind": "List", "items": conversion.objects})),
        _ => convert::to_yaml(&conversion.objects),
    };
    write(output, &text)
}

fn write(output: &Output, text: &str) -> anyhow::Result<()> {
    match &output.output {
        _ if output.quiet => Ok(()),
        None => Ok(findings::print(text)?),
        Some(path) => {
            // The text can hold passwords.
            let file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
            let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
            written.with_context(|| format!("failed to write {}", path.display()))
        }
    }
}
