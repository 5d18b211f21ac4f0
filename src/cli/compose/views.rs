//! Views of what the commands read from the API server, and `skein_object::typed` lacks.

use skein_object::typed::List;

skein_object::views! {
    /// The container that an exit belongs to.
    pub struct Exit in "api.core.v1.ContainerStateTerminated" {
        "containerID" => container_id: Option<&'a str>,
    }

    /// The images and the boot in a node's status.
    pub struct NodeMachine in "api.core.v1.NodeStatus" {
        "images" => images: List<'a, StoredImage<'a>>,
        "nodeInfo" => node_info: Boot<'a>,
    }

    /// An image that a node has.
    pub struct StoredImage in "api.core.v1.ContainerImage" {
        "names" => names: List<'a, &'a str>,
    }

    /// The boot of a node's kernel.
    pub struct Boot in "api.core.v1.NodeSystemInfo" {
        "bootID" => boot_id: Option<&'a str>,
    }

    /// A Status, with which the server ends or refuses a request.
    pub struct Outcome {
        "status" => status: &'a str,
        "message" => message: &'a str,
        "details" => details: Details<'a>,
    }

    /// The details of an [`Outcome`].
    pub struct Details {
        "causes" => causes: List<'a, Cause<'a>>,
    }

    /// A cause of an [`Outcome`].
    pub struct Cause {
        "reason" => reason: &'a str,
        "message" => message: &'a str,
    }

    /// The list of API groups, or of the resources of one version.
    pub struct Discovery {
        "groups" => groups: List<'a, Group<'a>>,
        "resources" => resources: List<'a, Resource<'a>>,
    }

    /// An API group.
    pub struct Group {
        "versions" => versions: List<'a, GroupVersion<'a>>,
    }

    /// A version of a [`Group`].
    pub struct GroupVersion {
        "groupVersion" => group_version: &'a str,
    }

    /// A resource that the server has.
    pub struct Resource {
        "name" => name: &'a str,
        "namespaced" => namespaced: bool,
        "verbs" => verbs: List<'a, &'a str>,
    }

    /// The answer to `/version`.
    pub struct Version {
        "gitVersion" => git_version: &'a str,
    }

    /// One container's entry in the annotation with container options.
    pub struct Options {
        "restart" => restart: &'a str,
        "waitFor" => wait_for: List<'a, WaitFor<'a>>,
        "imageVolumes" => image_volumes: ImageVolumes<'a>,
    }

    /// A container that another waits for. It has a kind and a name unless it is in the same pod.
    pub struct WaitFor {
        "kind" => kind: Option<&'a str>,
        "name" => name: Option<&'a str>,
        "container" => container: Option<&'a str>,
        "optional" => optional: bool,
    }

    /// The option for the volumes that an image declares.
    pub struct ImageVolumes {
        "shareWith" => share_with: List<'a, &'a str>,
    }

    /// The server's answer about the import into a claim.
    pub struct Placement {
        "node" => node: &'a str,
        "isBound" => is_bound: bool,
    }
}
