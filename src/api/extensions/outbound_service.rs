//! Connections to Services.

use skein_io::Stream;
use skein_object::Key;
use skein_object::kinds::SERVICE;

use crate::serving::state::Api;
use crate::sessions::proxied::find;

/// Connects to a Service through any of its ready pods, on any node.
pub async fn connect(api: &Api, namespace: &str, name: &str, port: u16) -> Result<Stream, String> {
    let view = api.handle.snapshot();
    if view.get(&Key::new(&SERVICE, namespace, name)).is_none() {
        return Err(format!("service {name:?} not found"));
    }
    let backend =
        find(&view, &Key::new(&SERVICE, namespace, format!("{name}:{port}"))).map_err(|status| status.message)?;
    backend.connect(&api.containers).await
}
