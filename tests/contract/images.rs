//! Pull policies, and the defaults of an image.

use std::time::{Duration, Instant};

use skein_kubelet::action::{ContainerSpec, ImageError, PodEvent, PodStep};
use skein_kubelet::contract::{Behaviour, Driver, Pod};

use crate::DockerScenario;
use crate::driver::{DockerDriver, shell};
use crate::registry::{Mode, Registry};

pub const SCENARIOS: &[(&str, DockerScenario)] = &[
    ("images_are_pulled_as_the_policy_says", images_are_pulled_as_the_policy_says),
    ("command_and_args_replace_the_images_own", command_and_args_replace_the_images_own),
    ("pull_is_cancelled_when_its_pod_is_removed", pull_is_cancelled_when_its_pod_is_removed),
    ("an_images_labels_give_no_device_and_no_network", an_images_labels_give_no_device_and_no_network),
];

fn images_are_pulled_as_the_policy_says(driver: &mut DockerDriver) {
    let registry = Registry::start("policy");
    let image = registry.image();
    let mut pod = Pod::new(driver, "pulls");
    let mut pull = |image: &str, always: bool, never: bool| {
        pod.act(PodStep::PullImage { image: image.into(), always, never, logins: vec![] });
        pod.expect("ImageReady or ImageFailed", |e| match e {
            PodEvent::ImageReady { image: i, id, pulled_in, size, .. } if i == image => {
                assert!(id.starts_with("sha256:") && *size > 1_000_000, "{id} of {size} bytes");
                Some(Ok(pulled_in.is_some()))
            }
            PodEvent::ImageFailed { image: i, kind, message } if i == image => Some(Err((*kind, message.clone()))),
            _ => None,
        })
    };
    let never =
        Err((ImageError::NeverPull, format!("Container image {image:?} is not present with pull policy of Never")));
    assert_eq!(pull(&image, false, true), never);
    assert_eq!(pull(&image, false, false), Ok(true), "a missing image is pulled");
    assert_eq!(pull(&image, false, false), Ok(false), "a present image is not pulled");
    assert_eq!(pull(&image, false, true), Ok(false));
    assert_eq!(pull(&image, true, false), Ok(true), "policy Always pulls a present image");
    // The two image stores word this differently.
    let is_unknown = |said: &str| said.contains("manifest unknown") || said.contains("not found");
    let unknown = pull(&image.replace(":1", ":2"), false, false);
    assert!(unknown.is_err_and(|(kind, said)| kind == ImageError::PullFailed && is_unknown(&said)));
    registry.set(Mode::Gone);
    assert_eq!(pull(&image, true, false), Ok(false), "policy Always does without a registry that cannot be reached");
    registry.set(Mode::Private("other:pw"));
    assert!(pull(&image, true, false).is_err_and(|(kind, _)| kind == ImageError::PullFailed), "but heeds a refusal");
    assert_eq!(pull(&image, false, false), Ok(false));
    pod.remove();
}

fn command_and_args_replace_the_images_own(driver: &mut DockerDriver) {
    let registry = Registry::start("command");
    let image = registry.image();
    let mut pod = Pod::new(driver, "commands");
    pod.sandbox();
    pod.act(PodStep::PullImage { image: image.clone(), always: false, never: false, logins: vec![] });
    pod.expect("ImageReady", |e| matches!(e, PodEvent::ImageReady { .. }).then_some(()));
    let words = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
    // The image's own entry point is `/bin/sh -c`, its command `exit $CODE`, and CODE is 7.
    for (attempt, (command, args, code)) in [
        (words(&[]), words(&[]), 7),
        (words(&[]), words(&["exit 8"]), 8),
        (words(&["/bin/sh"]), words(&["-c", "exit 9"]), 9),
        (words(&["/bin/sh"]), words(&[]), 0),
        (shell("exit $((CODE + 3))"), words(&[]), 10),
    ]
    .into_iter()
    .enumerate()
    {
        let spec = pod.container("web", u32::try_from(attempt).expect("few"), &Behaviour::Run);
        let spec = ContainerSpec { image: image.clone(), command: command.clone(), args: args.clone(), ..spec };
        let (id, _) = pod.start_spec(spec);
        assert_eq!(pod.exited(&id).code, code, "{command:?} {args:?}");
    }
    pod.remove();
}

fn pull_is_cancelled_when_its_pod_is_removed(driver: &mut DockerDriver) {
    let registry = Registry::start("slow");
    registry.set(Mode::NoLayers);
    let mut pod = Pod::new(driver, "impatient");
    pod.act(PodStep::PullImage { image: registry.image(), always: false, never: false, logins: vec![] });
    std::thread::sleep(Duration::from_secs(1));
    let started = Instant::now();
    pod.act(PodStep::RemovePod { grace: Duration::ZERO });
    pod.expect("ImageFailed", |e| matches!(e, PodEvent::ImageFailed { .. }).then_some(()));
    pod.expect("PodRemoved", |e| (*e == PodEvent::PodRemoved).then_some(()));
    assert!(started.elapsed() < Duration::from_secs(5));
}

fn an_images_labels_give_no_device_and_no_network(driver: &mut DockerDriver) {
    let (image, mut pod) = (Registry::start("labelled").image(), Pod::new(driver, "labelled"));
    let sandbox = pod.sandbox();
    pod.act(PodStep::PullImage { image: image.clone(), always: false, never: false, logins: vec![] });
    pod.expect("ImageReady", |e| matches!(e, PodEvent::ImageReady { .. }).then_some(()));
    let spec = ContainerSpec { image, ..pod.container("web", 0, &Behaviour::Run) };
    pod.start_spec(spec);
    pod.driver.restart_agent();
    assert_eq!(pod.listed().expect("it is adopted").containers[0].devices, []);
    let (id, _) = pod.start("second", 0, &Behaviour::Run);
    let joined = pod.driver.inspect(&id).host_config.and_then(|host| host.ipc_mode);
    assert_eq!(joined, Some(format!("container:{}", sandbox.id)));
    pod.remove();
}
