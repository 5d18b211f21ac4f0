//! Volumes, bind mounts, secrets and configs.

use serde_json::json;

use super::fixture::{converted, laptop, node, try_convert};
use crate::convert::conversion::{Conversion, Import};
use crate::convert::names::KEEP;
use crate::convert::target::Target;

const BINDS: &str = "services:
  web: {image: i, volumes: ['./web.conf:/etc/web.conf', './site:/site:ro', './acme.json:/acme.json']}
  db: {image: i, volumes: ['./data:/data']}
  backup: {image: i, volumes: ['./data/dump:/dump:ro']}";
const FILES: &[(&str, &[u8])] = &[
    ("web.conf", b"a"),
    ("site/css/a b.css", b"b"),
    ("site/logo", b"\xff"),
    ("acme.json", b""),
    ("data/dump/1", b"c"),
];

/// Returns `target` after `conversion` has been applied.
fn after(conversion: &Conversion, mut target: Target) -> Target {
    conversion.objects.iter().for_each(|object| target.observe(object));
    target
}

#[test]
fn on_a_node_paths_stay_and_pin() {
    let conversion = try_convert(BINDS, FILES, &node()).unwrap();
    assert_eq!(conversion.mount("db", "/data").1["hostPath"], json!({ "path": "/shop/data" }));
    assert_eq!(conversion.services["web"].node.as_deref(), Some("b"));
    assert!(conversion.claims.is_empty() && conversion.warnings.is_empty());
    let from_laptop = try_convert(BINDS, FILES, &after(&conversion, laptop())).unwrap();
    assert_eq!(from_laptop.objects, conversion.objects);
}

#[test]
fn from_a_laptop_files_travel() {
    let conversion = try_convert(BINDS, FILES, &laptop()).unwrap();
    let (mount, volume) = conversion.mount("web", "/etc/web.conf");
    assert_eq!((&mount["subPath"], &volume["configMap"]["items"][0]["path"]), (&json!("web.conf"), &json!("web.conf")));
    assert_eq!(conversion.mount("web", "/site").1["configMap"]["items"][0]["path"], "css/a b.css");
    assert_eq!(conversion.all("ConfigMap")[1]["binaryData"]["logo"], "/w==");
    assert_eq!(conversion.mount("web", "/acme.json").0["subPath"], "acme.json");
    let (mount, volume) = conversion.mount("backup", "/dump");
    assert_eq!((&mount["subPath"], volume), (&json!("dump"), conversion.mount("db", "/data").1));
    let sources: Vec<_> = conversion.imports.iter().map(|import| import.source.to_str().unwrap()).collect();
    assert_eq!(sources, ["/shop/data", "/shop/acme.json"]);
    let again = try_convert(BINDS, FILES, &after(&conversion, laptop())).unwrap();
    assert_eq!((again.objects, again.imports), (conversion.objects, Vec::new()));
}

#[test]
fn a_changed_file_restarts_only_its_pods() {
    let before = try_convert(BINDS, FILES, &laptop()).unwrap();
    let changed = try_convert(BINDS, &[FILES, &[("web.conf", b"z")]].concat(), &laptop()).unwrap();
    assert_ne!(before.template("web"), changed.template("web"));
    assert_eq!(before.template("db"), changed.template("db"));
}

#[test]
fn one_setting_replicates_a_path_with_its_data() {
    let yaml = format!("{BINDS}\nx-skein: {{volumes: {{./data: {{size: 2g}}}}}}");
    let conversion = try_convert(&yaml, FILES, &node()).unwrap();
    let claim = conversion.all("PersistentVolumeClaim")[0];
    assert_eq!(claim["metadata"]["annotations"], json!({ "skein.dev/copies": "1", KEEP: "true" }));
    assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "2Gi");
    let name = conversion.claims[0].name.clone();
    assert_eq!(conversion.imports, [Import { claim: name.clone(), source: "/shop/data".into(), node: None }]);
    assert_eq!(conversion.services["db"].node, None);
    // The data has moved on in the claim, so removing the setting must not bring the old directory back.
    let without = try_convert(BINDS, FILES, &after(&conversion, node())).unwrap();
    assert_eq!(without.mount("db", "/data").1["persistentVolumeClaim"]["claimName"], name);
}

#[test]
fn a_laptop_cannot_replicate_data_that_is_on_a_node() {
    let target = after(&try_convert(BINDS, FILES, &node()).unwrap(), laptop());
    let error = try_convert(&format!("{BINDS}\nx-skein: {{volumes: {{./data: }}}}"), FILES, &target).unwrap_err();
    assert!(error.message.contains("is on node b; run `up` there"), "{error}");
}

#[test]
fn volumes_become_claims_or_their_drivers_sources() {
    let conversion = converted(
        "services:
  db: {image: i, shm_size: 1g, volumes: ['data:/data/', 'plain:/plain:nocopy', /anonymous, 'nas:/nas', 'dir:/dir']}
  tool: {image: i, volumes_from: ['db:ro']}
volumes:
  data: {x-skein: {copies: 2}}
  plain:
  nas: {driver_opts: {type: nfs, o: 'addr=10.0.0.9,rw', device: ':/export'}}
  dir: {driver_opts: {type: none, o: bind, device: /srv/dir}}",
    );
    assert_eq!(conversion.options("db")["seed"], json!(["/data", "/anonymous"]));
    assert_eq!(conversion.all("PersistentVolumeClaim")[0]["metadata"]["annotations"]["skein.dev/copies"], "2");
    assert_eq!(
        conversion.mount("db", "/nas").1["nfs"],
        json!({ "server": "10.0.0.9", "path": "/export", "readOnly": false })
    );
    assert_eq!(conversion.mount("db", "/dir").1["hostPath"]["path"], "/srv/dir");
    assert_eq!(conversion.mount("db", "/dev/shm").1["emptyDir"], json!({ "medium": "Memory", "sizeLimit": "1Gi" }));
    let (mount, volume) = conversion.mount("tool", "/anonymous");
    assert_eq!((&mount["readOnly"], volume), (&json!(true), conversion.mount("db", "/anonymous").1));
    assert_eq!(conversion.losses(), [""; 0]);
}

#[test]
fn secrets_and_configs_come_from_files_variables_and_content() {
    let yaml = "services: {web: {image: i, secrets: [key, {source: token, target: t, mode: 0400}], configs: [motd]}}
secrets: {key: {file: ./key.txt}, token: {environment: TOKEN}}
configs: {motd: {content: hello}}";
    let conversion = try_convert(yaml, &[("key.txt", b"k")], &node()).unwrap();
    let data: Vec<_> = conversion.all("Secret").iter().map(|secret| &secret["data"]).collect();
    assert_eq!(data, [&json!({ "key.txt": "aw==" }), &json!({ "token": "aHVzaA==" })]);
    assert_eq!(conversion.mount("web", "/run/secrets/key").0["subPath"], "key.txt");
    assert_eq!(conversion.mount("web", "/run/secrets/t").1["secret"]["items"][0]["mode"], 0o400);
    assert_eq!(conversion.mount("web", "/motd").1["configMap"]["name"], "motd");
    assert_eq!(conversion.services["web"].node, None);
    let error = try_convert(yaml, &[], &node()).unwrap_err();
    assert!(error.at.line == 2 && error.message.contains("/shop/key.txt"), "{error}");
    let preview = try_convert(yaml, &[], &Target { is_preview: true, ..node() }).unwrap();
    assert!(preview.warnings[0].message.contains("/shop/key.txt"));
}

#[test]
fn files_that_were_missing_at_first_are_sent_later() {
    let target = after(&try_convert(BINDS, &[], &laptop()).unwrap(), laptop());
    let conversion = try_convert(BINDS, FILES, &target).unwrap();
    for target in ["/etc/web.conf", "/site"] {
        assert!(conversion.mount("web", target).1["configMap"].is_object(), "{target}");
    }
}
