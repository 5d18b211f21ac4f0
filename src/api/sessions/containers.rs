//! Resolves the container, and the container instance, that a request refers to.

use serde_json::Value;

use crate::serving::status::Status;

/// Returns the named container, or the pod's only container.
///
/// # Errors
/// 400 if the pod has no such container, or has several and none is named.
pub fn container(pod: &Value, named: Option<&str>) -> Result<String, Status> {
    let names = |list: &str| -> Vec<String> {
        let containers = pod["spec"][list].as_array().into_iter().flatten();
        containers.filter_map(|c| c["name"].as_str().map(str::to_owned)).collect()
    };
    let (plain, init) = (names("containers"), names("initContainers"));
    let pod_name = pod["metadata"]["name"].as_str().unwrap_or_default();
    if let Some(named) = named {
        let mut all = plain.iter().chain(&init).chain(&names("ephemeralContainers")).cloned().collect::<Vec<_>>();
        all.retain(|n| n == named);
        let not_there = || Status::bad_request(format!("container {named} is not valid for pod {pod_name}"));
        return all.pop().ok_or_else(not_there);
    }
    match plain.as_slice() {
        [only] => Ok(only.clone()),
        [] => Err(Status::bad_request(format!("a container name must be specified for pod {pod_name}"))),
        many => {
            let choice = many.join(" ");
            let mut message =
                format!("a container name must be specified for pod {pod_name}, choose one of: [{choice}]");
            if !init.is_empty() {
                message.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
            }
            Err(Status::bad_request(message))
        }
    }
}

/// Returns the ID, without the runtime prefix, of the container instance whose log is requested.
///
/// # Errors
/// 400 if it has no log.
pub fn container_id(pod: &Value, container: &str, previous: bool) -> Result<String, Status> {
    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
    let about = |why: &str| Status::bad_request(format!("container {container:?} in pod {name:?} {why}"));
    let status = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"]
        .iter()
        .filter_map(|list| pod["status"][list].as_array())
        .flatten()
        .find(|s| s["name"] == container);
    let Some(status) = status else {
        return Err(match pod["spec"]["nodeName"].as_str() {
            None | Some("") => Status::bad_request(format!("pod {name} does not have a host assigned")),
            Some(_) => about("is not available"),
        });
    };
    let state = &status["state"];
    let last = bare_id(&status["lastState"]["terminated"]["containerID"]);
    if previous {
        let message = format!("previous terminated container {container:?} in pod {name:?} not found");
        return last.ok_or_else(|| Status::bad_request(message));
    }
    if state["running"].is_object() {
        return bare_id(&status["containerID"]).ok_or_else(|| about("is not available"));
    }
    if state["terminated"].is_object() {
        let this = bare_id(&state["terminated"]["containerID"]).or(last);
        return this.ok_or_else(|| about("is terminated"));
    }
    if let Some(last) = last {
        return Ok(last);
    }
    Err(match state["waiting"]["reason"].as_str() {
        Some("ErrImagePull") => about("is waiting to start: image can't be pulled"),
        Some("ImagePullBackOff") => about("is waiting to start: trying and failing to pull image"),
        Some(reason) => about(&format!("is waiting to start: {reason}")),
        None => about("is waiting to start - no logs yet"),
    })
}

/// Returns the ID of the named container if it is running, or of any running container if `name` is `None`.
pub fn running(pod: &Value, name: Option<&str>) -> Option<String> {
    let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
    let statuses = lists.iter().filter_map(|list| pod["status"][list].as_array()).flatten();
    let mut matching =
        statuses.filter(|s| name.is_none_or(|name| s["name"] == name) && s["state"]["running"].is_object());
    bare_id(&matching.next()?["containerID"])
}

/// `docker://abc` -> `abc`.
fn bare_id(id: &Value) -> Option<String> {
    let id = id.as_str()?;
    let bare = id.split_once("://").map_or(id, |(_, bare)| bare);
    (!bare.is_empty()).then(|| bare.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(spec: &Value, statuses: &Value) -> Value {
        json!({"metadata": {"name": "web"}, "spec": spec, "status": {"containerStatuses": statuses}})
    }

    fn two() -> Value {
        json!({"nodeName": "n1", "containers": [{"name": "a"}, {"name": "b"}]})
    }

    #[test]
    fn the_container_is_the_named_or_the_only_one() {
        let one = pod(&json!({"containers": [{"name": "a"}], "initContainers": [{"name": "i"}]}), &json!([]));
        assert_eq!(container(&one, None).unwrap(), "a");
        assert_eq!(container(&one, Some("i")).unwrap(), "i");
        let message = |pod: &Value, named| container(pod, named).unwrap_err().message;
        assert_eq!(message(&one, Some("x")), "container x is not valid for pod web");
        let mut two = pod(&two(), &json!([]));
        assert_eq!(message(&two, None), "a container name must be specified for pod web, choose one of: [a b]");
        two["spec"]["initContainers"] = json!([{"name": "i"}, {"name": "j"}]);
        assert_eq!(
            message(&two, None),
            "a container name must be specified for pod web, choose one of: [a b] or one of the init containers: [i j]"
        );
    }

    #[test]
    fn log_comes_from_current_last_or_previous_instance() {
        let last = json!({"terminated": {"containerID": "docker://old"}});
        let running = json!({"running": {}});
        for (status, previous, expected) in [
            (json!({"state": running, "containerID": "docker://new"}), false, Ok("new")),
            (json!({"state": running, "containerID": "docker://new", "lastState": last}), true, Ok("old")),
            (json!({"state": {"terminated": {"containerID": "docker://end"}}}), false, Ok("end")),
            (json!({"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": last}), false, Ok("old")),
            (
                json!({"state": running, "containerID": "docker://new"}),
                true,
                Err(r#"previous terminated container "a" in pod "web" not found"#),
            ),
            (
                json!({"state": {"waiting": {"reason": "ContainerCreating"}}}),
                false,
                Err(r#"container "a" in pod "web" is waiting to start: ContainerCreating"#),
            ),
            (
                json!({"state": {"waiting": {"reason": "ImagePullBackOff"}}}),
                false,
                Err(r#"container "a" in pod "web" is waiting to start: trying and failing to pull image"#),
            ),
            (json!({"state": {"terminated": {}}}), false, Err(r#"container "a" in pod "web" is terminated"#)),
            (json!({}), false, Err(r#"container "a" in pod "web" is waiting to start - no logs yet"#)),
        ] {
            let mut status = status;
            status["name"] = json!("a");
            let found = container_id(&pod(&two(), &json!([status])), "a", previous);
            assert_eq!(found.as_deref().map_err(|s| s.message.as_str()), expected);
        }
    }

    #[test]
    fn a_container_without_status_has_no_log() {
        let message = |pod: &Value| container_id(pod, "a", false).unwrap_err().message;
        assert_eq!(message(&pod(&two(), &json!([]))), r#"container "a" in pod "web" is not available"#);
        assert_eq!(message(&pod(&json!({}), &json!([]))), "pod web does not have a host assigned");
    }
}
