//! Mirrors, the node's logins, faulty registries, foreign architectures and the removal of pulled images.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bollard::query_parameters::{ListImagesOptions, RemoveImageOptions, TagImageOptionsBuilder};
use serde_json::json;

use skein_base::image::familiar;
use skein_kubelet::action::{ContainerSpec, ImageError, PodEvent, PodStep, RegistryAuth, architecture};
use skein_kubelet::contract::{Behaviour, Driver, Pod};
use skein_runtime::docker::remove_leftovers;

use crate::driver::{DockerDriver, IMAGE, registry_files};
use crate::registry::{Mode, Registry};
use crate::{DockerScenario, host};

pub const SCENARIOS: &[(&str, DockerScenario)] = &[
    ("the_pods_login_comes_before_the_nodes", the_pods_login_comes_before_the_nodes),
    ("a_private_image_stays_in_its_namespaces", a_private_image_stays_in_its_namespaces),
    ("a_tag_does_not_open_a_private_image", a_tag_does_not_open_a_private_image),
    ("a_login_does_not_close_the_administrators_image", a_login_does_not_close_the_administrators_image),
    ("a_login_does_not_close_an_image_without_a_tag", a_login_does_not_close_an_image_without_a_tag),
    ("a_known_id_does_not_publish_the_nodes_image", a_known_id_does_not_publish_the_nodes_image),
    ("a_short_name_is_not_another_registrys_image", a_short_name_is_not_another_registrys_image),
    ("a_present_image_waits_for_no_pull", a_present_image_waits_for_no_pull),
    ("a_mirror_serves_tags_and_digests", a_mirror_serves_tags_and_digests),
    ("the_origin_stands_in_for_mirrors_and_bad_files", the_origin_stands_in_for_mirrors_and_bad_files),
    ("faulty_registries_do_not_block_other_images", faulty_registries_do_not_block_other_images),
    ("a_foreign_architecture_is_named", a_foreign_architecture_is_named),
    ("only_pulled_images_are_removed", only_pulled_images_are_removed),
    ("removal_spares_an_image_that_was_kept", removal_spares_an_image_that_was_kept),
];

type TestPod<'a> = Pod<'a, DockerDriver>;

/// Pulls an image and returns the warnings, or the failure.
fn pull(pod: &mut TestPod<'_>, image: &str, always: bool, login: Option<&str>) -> Result<String, (ImageError, String)> {
    let logins = Vec::from_iter(login.map(|user| RegistryAuth { user: user.into(), password: "pw".into() }));
    pod.act(PodStep::PullImage { image: image.into(), always, never: false, logins });
    let mut warnings = String::new();
    pod.expect("ImageReady or ImageFailed", |event| match event {
        PodEvent::ImageReady { .. } => Some(Ok(warnings.clone())),
        PodEvent::ImageFailed { kind, message, .. } => Some(Err((*kind, message.clone()))),
        PodEvent::Warning { reason, message } => {
            warnings += &format!("{reason}: {message}\n");
            None
        }
        _ => None,
    })
}

/// Writes the node's `registries.yaml` and `config.json`.
fn configure(driver: &DockerDriver, registries: &str, docker_config: &str) {
    let files = registry_files(&driver.dir);
    fs::write(files.registries, registries)
        .and_then(|()| fs::write(files.docker_config, docker_config))
        .expect("files");
}

/// Finds the marker of the image that was pulled under `name`.
fn marker(driver: &DockerDriver, name: &str) -> PathBuf {
    let mut markers = fs::read_dir(driver.dir.join("agent/pulled")).expect("markers").flatten().map(|file| file.path());
    markers.find(|path| fs::read_to_string(path).is_ok_and(|lines| lines.contains(name))).expect("a marker")
}

/// Runs an image's own command, which exits with 7.
fn runs(pod: &mut TestPod<'_>, name: &str, image: &str) {
    let spec = pod.container(name, 0, &Behaviour::Run);
    let (id, _) = pod.start_spec(ContainerSpec { image: image.into(), command: Vec::new(), ..spec });
    assert_eq!(pod.exited(&id).code, 7);
}

fn the_pods_login_comes_before_the_nodes(driver: &mut DockerDriver) {
    let (registry, other) = (Registry::start("private"), Registry::start("other"));
    let (image, mut pod) = (registry.image(), Pod::new(driver, "member"));
    registry.set(Mode::Private("node:pw"));
    assert!(pull(&mut pod, &image, true, None).is_err());
    configure(pod.driver, "", &json!({"auths": {&registry.host: {"username": "node", "password": "pw"}}}).to_string());
    assert_eq!(pull(&mut pod, &image, true, None), Ok(String::new()), "a new file needs no restart");
    assert_eq!(pull(&mut pod, &image, true, Some("wrong")), Ok(String::new()));
    registry.set(Mode::Private("pod:pw"));
    registry.requests();
    assert_eq!(pull(&mut pod, &image, true, Some("pod")), Ok(String::new()));
    assert!(!registry.requests().contains("node:"));
    other.set(Mode::Private("node:pw"));
    assert!(pull(&mut pod, &other.image(), true, None).is_err(), "another port is another registry");
    configure(pod.driver, "", "");
    pod.remove();
}

fn a_private_image_stays_in_its_namespaces(driver: &mut DockerDriver) {
    let registry = Registry::start("secret");
    let image = registry.image();
    let mut pull_in = |namespace: &str, login| {
        let mut pod = Pod::new(driver, namespace);
        pod.plan.pod.namespace = namespace.into();
        registry.requests();
        let is_ready = pull(&mut pod, &image, false, login).is_ok();
        pod.remove();
        (is_ready, !registry.requests().is_empty())
    };
    let (pulled, found, refused) = ((true, true), (true, false), (false, true));
    registry.set(Mode::Private("pod:pw"));
    assert_eq!([pull_in("owner", Some("pod")), pull_in("owner", None)], [pulled, found]);
    assert_eq!([pull_in("stranger", None), pull_in("stranger", Some("wrong"))], [refused; 2]);
    assert_eq!(
        [pull_in("friend", Some("pod")), pull_in("friend", None), pull_in("owner", None)],
        [pulled, found, found]
    );
    registry.set(Mode::Sound);
    assert_eq!([pull_in("stranger", None), pull_in("anybody", None)], [pulled, found]);
}

fn a_tag_does_not_open_a_private_image(driver: &mut DockerDriver) {
    let (registry, socket) = (Registry::start("tagged"), host::socket(&driver.dir));
    registry.set(Mode::Private("pod:pw"));
    let mut owner = Pod::new(driver, "tag-owner");
    owner.plan.pod.namespace = "owner".into();
    pull(&mut owner, &registry.image(), false, Some("pod")).expect("an image");
    owner.remove();
    let moved = TagImageOptionsBuilder::default().repo("moved").tag("1").build();
    host::with_docker(&socket, async |docker| docker.tag_image(&registry.image(), Some(moved)).await.expect("a tag"));
    // The second round follows the removal of the names that were pulled.
    for name in ["tag-before", "tag-after"] {
        let mut pod = Pod::new(driver, name);
        pod.sandbox();
        let spec = ContainerSpec { image: "moved:1".into(), ..pod.container("web", 0, &Behaviour::Run) };
        let (_, said) = pod.fails_to_start(spec);
        assert!(said.contains("private to another namespace"), "{said}");
        pod.remove();
        driver.block_on(remove_leftovers(&socket, &driver.dir.join("agent"))).expect("no mounts");
    }
    host::with_docker(&socket, async |docker| docker.remove_image("moved:1", None::<RemoveImageOptions>, None).await);
}

fn a_login_does_not_close_the_administrators_image(driver: &mut DockerDriver) {
    let (registry, mut pod) = (Registry::start("by-hand"), Pod::new(driver, "by-hand"));
    pull(&mut pod, &registry.image(), false, None).expect("an image");
    // Without its marker, it is an image from `docker pull`.
    fs::remove_file(marker(pod.driver, "by-hand")).expect("removed");
    pod.remove();
    registry.set(Mode::Private("pod:pw"));
    let pinned = format!("{}/mine@{}", registry.host, registry.digest());
    for (namespace, image, login) in [("tenant", pinned, Some("pod")), ("others", registry.image(), None)] {
        let mut pod = Pod::new(driver, namespace);
        pod.plan.pod.namespace = namespace.into();
        assert_eq!(pull(&mut pod, &image, false, login), Ok(String::new()), "{namespace}");
        pod.remove();
    }
    let (socket, image) = (host::socket(&driver.dir), registry.image());
    host::with_docker(&socket, async |docker| docker.remove_image(&image, None::<RemoveImageOptions>, None).await);
}

fn a_login_does_not_close_an_image_without_a_tag(driver: &mut DockerDriver) {
    let (registry, mut pod) = (Registry::start("untagged"), Pod::new(driver, "untagged"));
    let pinned = format!("{}/skein/untagged@{}", registry.host, registry.digest());
    pull(&mut pod, &pinned, false, None).expect("an image");
    fs::remove_file(marker(pod.driver, &pinned)).expect("removed");
    pod.remove();
    registry.set(Mode::Private("pod:pw"));
    for (namespace, image, login) in [("tenant", registry.image(), Some("pod")), ("others", pinned, None)] {
        let mut pod = Pod::new(driver, namespace);
        pod.plan.pod.namespace = namespace.into();
        assert_eq!(pull(&mut pod, &image, false, login), Ok(String::new()), "{namespace}");
        pod.remove();
    }
}

fn a_known_id_does_not_publish_the_nodes_image(driver: &mut DockerDriver) {
    let ([registry, forger], mut pod) = (["licensed"; 2].map(Registry::start), Pod::new(driver, "forger"));
    registry.set(Mode::Private("node:pw"));
    forger.set(Mode::NoLayers);
    configure(pod.driver, "", &json!({"auths": {&registry.host: {"username": "node", "password": "pw"}}}).to_string());
    pull(&mut pod, &registry.image(), false, None).expect("an image");
    configure(pod.driver, "", "");
    let marker = marker(pod.driver, &registry.image());
    let is_public = || fs::read_to_string(&marker).expect("a marker").contains("#public");
    // The name from the first pull must not vouch for the later ones.
    for image in [forger.image(), forger.image(), format!("{}/again:1", forger.host)] {
        pull(&mut pod, &image, true, None).expect("all pods of this node may use it");
        assert!(!is_public(), "{image}");
    }
    registry.set(Mode::Sound);
    pull(&mut pod, &registry.image(), true, None).expect("an image");
    assert!(is_public());
    pod.remove();
}

fn a_short_name_is_not_another_registrys_image(driver: &mut DockerDriver) {
    let (registry, mut pod) = (Registry::start("short"), Pod::new(driver, "short"));
    pull(&mut pod, &registry.image(), false, None).expect("an image");
    pod.sandbox();
    for image in ["short:1", "skein/short:1"] {
        let spec = ContainerSpec { image: image.into(), ..pod.container("web", 0, &Behaviour::Run) };
        assert!(!pod.fails_to_start(spec).0, "{image}");
    }
    pod.remove();
}

fn a_present_image_waits_for_no_pull(driver: &mut DockerDriver) {
    let registry = Registry::start("present");
    let mut pod = Pod::new(driver, "always");
    pull(&mut pod, &registry.image(), false, None).expect("an image");
    registry.set(Mode::NoManifests);
    pod.act(PodStep::PullImage { image: registry.image(), always: true, never: false, logins: vec![] });
    let waiting = pod.plan;
    std::thread::sleep(Duration::from_millis(300));
    let (started, mut pod) = (Instant::now(), Pod::new(driver, "present"));
    assert_eq!(pull(&mut pod, &registry.image(), false, None), Ok(String::new()));
    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
    pod.remove();
    Pod::resume(driver, &waiting).remove();
}

fn a_mirror_serves_tags_and_digests(driver: &mut DockerDriver) {
    let (origin, mirror) = (Registry::start("unasked"), Registry::start("mirrored"));
    mirror.set(Mode::Private("mirror:pw"));
    let registries = json!({
        "mirrors": {&origin.host: {"endpoint": [format!("http://{}/v2/cache", mirror.host)], "rewrite": {"^team/(.*)": "ours/$1"}}},
        "configs": {&mirror.host: {"auth": {"username": "mirror", "password": "pw"}}},
    });
    configure(driver, &registries.to_string(), "");
    let mut pod = Pod::new(driver, "mirrored");
    pod.sandbox();
    let digest = mirror.digest();
    let images = ["a:1".into(), format!("b@{digest}"), format!("c:1@{digest}")];
    let images = images.map(|name: String| format!("{}/team/{name}", origin.host));
    for (name, image) in ["a", "b", "c"].into_iter().zip(&images) {
        assert_eq!(pull(&mut pod, image, false, Some("pod")), Ok(String::new()));
        let asked = mirror.requests();
        assert!(asked.contains(&format!("/v2/cache/ours/{name}/manifests/")) && !asked.contains("pod:"), "{asked}");
        runs(&mut pod, name, image);
        assert_eq!((pull(&mut pod, image, false, None), mirror.requests()), (Ok(String::new()), String::new()));
    }
    assert_eq!(origin.requests(), "");
    pod.driver.restart_agent();
    let listed = pod.listed().expect("the pod").containers;
    assert_eq!(Vec::from_iter(listed.into_iter().map(|container| container.image)), images);
    configure(pod.driver, "", "");
    pod.remove();
}

fn the_origin_stands_in_for_mirrors_and_bad_files(driver: &mut DockerDriver) {
    let (origin, mirror) = (Registry::start("fallback"), Registry::start("limited"));
    let (image, mut pod) = (origin.image(), Pod::new(driver, "fallback"));
    mirror.set(Mode::RateLimited);
    origin.set(Mode::Private("pod:pw"));
    configure(pod.driver, &json!({"mirrors": {"*": {"endpoint": [&mirror.host]}}}).to_string(), "");
    let said = pull(&mut pod, &image, true, Some("pod")).expect("the origin has it");
    assert!(said.starts_with("MirrorFailed") && said.contains("429"), "{said}");
    configure(pod.driver, "mirrors: {'*': {endpoint: ['ftp://m']}}", "{");
    let said = pull(&mut pod, &image, true, Some("pod")).expect("the origin has it");
    assert!(said.contains("registries.yaml: mirrors[\"*\"].endpoint: \"ftp://m\""), "{said}");
    assert!(said.contains("config.json: invalid JSON"), "{said}");
    configure(pod.driver, "", "");
    pod.remove();
}

fn faulty_registries_do_not_block_other_images(driver: &mut DockerDriver) {
    let [stuck, limited, sound] = ["stuck", "busy", "sound"].map(Registry::start);
    stuck.set(Mode::NoManifests);
    limited.set(Mode::RateLimited);
    let waiting = ["w1", "w2", "w3", "w4", "w5"].map(|name| {
        let mut pod = Pod::new(driver, name);
        let image = format!("{}/{name}:1", stuck.host);
        pod.act(PodStep::PullImage { image, always: false, never: false, logins: vec![] });
        pod.plan
    });
    let pulls_in = |asked: &str| waiting.iter().filter(|plan| asked.contains(&format!("/{}/", plan.pod.name))).count();
    let (mut asked, deadline) = (String::new(), Instant::now() + Duration::from_secs(20));
    while pulls_in(&asked) < 2 && Instant::now() < deadline {
        std::thread::sleep(Duration::from_secs(1));
        asked += &stuck.requests();
    }
    assert_eq!(pulls_in(&asked), 2, "{asked}");
    let (started, mut pod) = (Instant::now(), Pod::new(driver, "passing"));
    assert_eq!(pull(&mut pod, &sound.image(), false, None), Ok(String::new()));
    assert!(started.elapsed() < Duration::from_secs(25), "{:?}", started.elapsed());
    let (kind, said) = pull(&mut pod, &limited.image(), false, None).expect_err("a refusal");
    assert!(
        kind == ImageError::PullFailed && said.starts_with(&format!("{} refused the pull with 429", limited.host)),
        "{said}"
    );
    pod.remove();
    waiting.iter().for_each(|plan| Pod::resume(driver, plan).remove());
}

fn a_foreign_architecture_is_named(driver: &mut DockerDriver) {
    // Emulators for this one are rare.
    const FOREIGN: &str = "mips64le";
    let (own, mut pod) = (architecture(std::env::consts::ARCH), Pod::new(driver, "foreign"));
    for (name, listed_for) in [("single", None), ("listed", Some(FOREIGN))] {
        let image = Registry::for_architecture(name, FOREIGN, listed_for).image();
        // The second try may find the image that the first has pulled.
        for _ in 0..2 {
            let (kind, said) = pull(&mut pod, &image, false, None).expect_err("a refusal");
            let expected = format!("image {image:?} has no build for linux/{own}");
            assert!(kind == ImageError::WrongPlatform && said.starts_with(&expected), "{said}");
        }
    }
    let mislabelled = Registry::for_architecture("mislabelled", FOREIGN, Some(own)).image();
    assert_eq!(
        [true, false].map(|always| pull(&mut pod, &mislabelled, always, None)),
        [const { Ok(String::new()) }; 2]
    );
    pod.remove();
}

fn only_pulled_images_are_removed(driver: &mut DockerDriver) {
    let [twice, shared] = ["twice", "shared"].map(Registry::start);
    let (socket, mut pod) = (host::socket(&driver.dir), Pod::new(driver, "leaving"));
    let pinned = format!("{}/pinned@{}", twice.host, twice.digest());
    for image in [twice.image(), format!("{}/again:one", twice.host), pinned, shared.image()] {
        pull(&mut pod, &image, false, None).expect("an image");
    }
    pod.remove();
    let owners = TagImageOptionsBuilder::default().repo("owners").tag("1").build();
    host::with_docker(&socket, async |docker| docker.tag_image(&shared.image(), Some(owners)).await.expect("a tag"));
    driver.block_on(remove_leftovers(&socket, &driver.dir.join("agent"))).expect("no mounts");
    let left = host::with_docker(&socket, async |docker| docker.list_images(None::<ListImagesOptions>).await);
    let left = left.expect("the daemon answers").expect("a list").into_iter().map(|image| image.repo_tags.join(" "));
    let mut left = Vec::from_iter(left.map(|names| familiar(&names).to_owned()));
    left.sort();
    assert_eq!(left, ["owners:1", IMAGE]);
}

fn removal_spares_an_image_that_was_kept(driver: &mut DockerDriver) {
    const KEPT: &str = "kept.skein.invalid/image";
    let registry = Registry::start("kept");
    let socket = host::socket(&driver.dir);
    let mut pod = Pod::new(driver, "kept");
    pull(&mut pod, &registry.image(), false, None).expect("an image");
    pod.remove();
    // With another directory the image counts as the administrator's. This leaves no pause image, as after an upgrade.
    let elsewhere = driver.dir.join("elsewhere");
    driver.block_on(remove_leftovers(&socket, &elsewhere)).expect("no mounts");
    let id = host::with_docker(&socket, async |docker| {
        let id = docker.inspect_image(&registry.image()).await.expect("an image").id.expect("an ID");
        let kept = TagImageOptionsBuilder::default().repo(KEPT).tag("1").build();
        docker.tag_image(&id, Some(kept)).await.expect("a tag");
        docker.remove_image(&registry.image(), None::<RemoveImageOptions>, None).await.expect("one tag less");
        id
    });
    let id = id.expect("the daemon answers");

    driver.block_on(remove_leftovers(&socket, &elsewhere)).expect("no mounts");
    let checked = host::with_docker(&socket, async |docker| {
        assert!(docker.inspect_image(&format!("{KEPT}:1")).await.is_err(), "the tag is left");
        docker.remove_image(&id, None::<RemoveImageOptions>, None).await.expect("the image is still there");
    });
    checked.expect("the daemon answers");
}
