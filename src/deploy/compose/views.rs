//! Views of what the commands read from the API server, and `skein_object::typed` lacks.

use skein_object::typed::List;

skein_object::views! {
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
}
