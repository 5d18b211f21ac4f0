//! Registration over real sockets.

use crate::grpc;

use super::*;

async fn started(dir: &Path) -> (Arc<Registry>, mpsc::Receiver<Observation>) {
    let (sender, observations) = mpsc::channel(8);
    let registry = Registry::new(dir, dir, sender);
    registry.start().await;
    (registry, observations)
}

async fn register(registry: &Registry, [version, endpoint, resource]: [&str; 3]) -> io::Result<()> {
    let request = RegisterRequest { version: version.into(), endpoint: endpoint.into(), resource: resource.into() };
    grpc::call(&registry.dir.join(files::KUBELET_SOCKET), "/v1beta1.Registration/Register", request).await
}

/// Answers every call with one empty message, as a plugin without options and devices would.
async fn serve_empty_plugin(listener: UnixListener) {
    loop {
        let mut connection = Connection::accept(listener.accept().await.unwrap().0).await.unwrap();
        tokio::spawn(async move {
            while let Ok(call) = connection.receive().await {
                connection.respond(&call, Ok(())).await.unwrap();
            }
        });
    }
}

#[tokio::test]
async fn the_socket_appears_with_the_first_pod_that_mounts_the_usual_path() {
    let dir = tempfile::tempdir().unwrap();
    let (registry, _) = started(dir.path()).await;
    let volumes = |path: &str| {
        [VolumeSpec {
            name: "v".into(),
            source: VolumeSource::Host { path: path.into(), kind: String::new(), restore: None },
            group: None,
        }]
    };
    registry.prepare_volumes(&mut volumes("/var/lib/kubelet/device-plugins-old")).await.unwrap();
    assert!(!registry.dir.exists());
    let mut usual = volumes("/var/lib/kubelet/device-plugins/");
    registry.prepare_volumes(&mut usual).await.unwrap();
    assert_eq!(usual, volumes(registry.dir.to_str().unwrap()));
    assert!(registry.resources_file.exists());
    let refusal = started(dir.path()).await.0.listen().await.unwrap_err();
    assert!(refusal.to_string().contains("another kubelet listens"), "{refusal}");
}

#[tokio::test]
async fn an_invalid_registration_is_refused_with_its_value() {
    let dir = tempfile::tempdir().unwrap();
    let (registry, _) = started(dir.path()).await;
    registry.listen().await.unwrap();
    let long = "ü".repeat(200);
    for (field, value) in [(0, "v1alpha"), (1, "../p.sock"), (1, ""), (2, "cpu"), (2, "kubernetes.io/d"), (2, &long)] {
        let mut request = ["v1beta1", "p.sock", "a.example/d"];
        request[field] = value;
        let refusal = register(&registry, request).await.unwrap_err();
        assert!(refusal.to_string().contains(&format!("{value:?}")), "{refusal}");
    }
    assert!(!registry.resources_file.exists());
}

#[tokio::test]
async fn a_plugin_is_watched_and_the_next_agent_knows_its_resource() {
    let dir = tempfile::tempdir().unwrap();
    let (registry, mut observations) = started(dir.path()).await;
    registry.listen().await.unwrap();
    let socket = registry.dir.join("p.sock");
    tokio::spawn(serve_empty_plugin(UnixListener::bind(&socket).unwrap()));
    register(&registry, ["v1beta1", "p.sock", "a.example/d"]).await.unwrap();
    let of_plugin = |event| Some(Observation::DevicePlugin { resource: "a.example/d".into(), event });
    let listed = PluginEvent::Listed { health: BTreeMap::new(), has_preferences: false };
    assert_eq!(observations.recv().await, of_plugin(listed));
    assert_eq!(observations.recv().await, of_plugin(PluginEvent::Disconnected));
    let refusal = registry.allocate("a.example/d", &["0".to_owned()].into()).await.unwrap_err();
    assert!(refusal.to_string().contains("has allocated nothing"), "{refusal}");

    std::fs::remove_file(registry.dir.join(files::KUBELET_SOCKET)).unwrap();
    assert_eq!(started(dir.path()).await.1.try_recv().ok(), of_plugin(PluginEvent::Disconnected));
    assert!(!socket.exists(), "the plugin must see that it has to register again");
}

#[tokio::test]
async fn a_stopped_kubelet_keeps_its_directory_until_this_node_has_plugins() {
    let dir = tempfile::tempdir().unwrap();
    let sockets = dir.path().join(SOCKET_DIR);
    std::fs::create_dir(&sockets).unwrap();
    std::fs::write(sockets.join(files::FOREIGN_CHECKPOINT), "{}").unwrap();
    let _plugin = UnixListener::bind(sockets.join("p.sock")).unwrap();
    let present = || ["p.sock", files::KUBELET_SOCKET].map(|name| sockets.join(name).exists());
    let (registry, _) = started(dir.path()).await;
    assert_eq!(present(), [true, false]);
    std::fs::write(&registry.resources_file, "").unwrap();
    registry.start().await;
    assert_eq!(present(), [false, true]);
}
