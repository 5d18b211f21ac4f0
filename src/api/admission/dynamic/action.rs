//! Admission of requests that store no object: connections (`CONNECT`), evictions and token requests.

use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use skein_auth::trust::User;
use skein_object::Key;
use skein_object::admission::Operation;
use skein_object::kinds::{POD, SERVICE, Subresource};
use skein_object::write::Part;

use crate::serving::params::Params;
use crate::serving::routes::subresource_name;
use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::sessions::proxied;

use super::proposed::{Action, Mutated, Objects, ProposedWrite};

impl Api {
    /// Admits the `CREATE` of a subresource of `key`. Returns `object` as mutating webhooks left it.
    ///
    /// # Errors
    /// The denial of a webhook or policy.
    pub(crate) async fn admit_action(
        &self,
        action: Action,
        key: &Key,
        user: &User,
        dry_run: bool,
        object: &Value,
    ) -> Result<Mutated, Status> {
        let mut options = json!({"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1"});
        if dry_run {
            options["dryRun"] = json!(["All"]);
        }
        let (operation, action) = (Operation::Create, Some(action));
        let proposed = ProposedWrite { operation, key, part: Part::Spec, action, user, dry_run, options: &options };
        self.mutate_and_validate(&proposed, object).await
    }

    /// Admits an exec, attach, port-forward or proxy request, and returns its warnings. Other subresources pass.
    ///
    /// # Errors
    /// The denial of a webhook or policy; 500 if a webhook changes the options, since the change would not take effect.
    pub(crate) async fn admit_connection(
        &self,
        key: &Key,
        subresource: Subresource,
        path: &str,
        params: &Params,
        user: &User,
    ) -> Result<Vec<String>, Status> {
        let Some((kind, mut object)) = connect_options(key, subresource, path, params) else { return Ok(Vec::new()) };
        (object["apiVersion"], object["kind"]) = ("v1".into(), kind.into());
        // A proxy's `[SCHEME:]NAME[:PORT]` must not get past a rule about NAME.
        let parts: Vec<&str> = key.name.split(':').collect();
        let key = Key::new(key.kind, &*key.namespace, parts[usize::from(parts.len() == 3)]);
        let proposed = ProposedWrite {
            operation: Operation::Connect,
            key: &key,
            part: Part::Spec,
            action: Some(Action { subresource: subresource_name(subresource), group: "", kind }),
            user,
            dry_run: false,
            options: &Value::Null,
        };
        let admitted = self.mutate_and_validate(&proposed, &object).await?;
        if admitted.object != object {
            return Err(Status::internal(format!("admission webhooks may not modify {kind}")));
        }
        Ok(admitted.warnings)
    }

    async fn mutate_and_validate(&self, proposed: &ProposedWrite<'_>, object: &Value) -> Result<Mutated, Status> {
        let mut mutated = self.mutate(proposed, Objects { new: object, old: &Value::Null }).await?;
        let warnings = self.validate(proposed, Objects { new: &mutated.object, old: &Value::Null }).await?;
        mutated.warnings.extend(warnings);
        Ok(mutated)
    }
}

/// Returns the kind and fields of a connection's options. As upstream, empty fields are left out.
fn connect_options(key: &Key, subresource: Subresource, path: &str, params: &Params) -> Option<(&'static str, Value)> {
    let streams = || {
        let mut options = json!({"container": params.text("container")});
        for name in ["stdin", "stdout", "stderr", "tty"] {
            options[name] = params.flag(name).into();
        }
        options
    };
    let (kind, mut options) = match subresource {
        Subresource::Attach => ("PodAttachOptions", streams()),
        Subresource::Exec => {
            let mut options = streams();
            options["command"] = params.all("command").collect();
            ("PodExecOptions", options)
        }
        Subresource::PortForward => {
            let ports = params.all("ports").flat_map(|list| list.split(',')).filter_map(|port| port.parse().ok());
            ("PodPortForwardOptions", json!({"ports": ports.collect::<Vec<u16>>()}))
        }
        Subresource::Proxy => {
            let kind = match key.kind {
                kind if *kind == POD => "PodProxyOptions",
                kind if *kind == SERVICE => "ServiceProxyOptions",
                _ => "NodeProxyOptions",
            };
            (kind, json!({"path": percent_decode_str(proxied::rest(path, key.kind.namespaced)).decode_utf8_lossy()}))
        }
        _ => return None,
    };
    let empty = [Value::Null, json!(false), json!(""), json!([])];
    options.as_object_mut()?.retain(|_, value| !empty.contains(value));
    Some((kind, options))
}
