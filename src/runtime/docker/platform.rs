//! Decides whether this machine can run the programs of an image.

use std::fs;
use std::path::Path;

use skein_kubelet::action::architecture;

use super::error::Error;

/// The directory in which the kernel lists its emulators.
const BINFMT: &str = "/proc/sys/fs/binfmt_misc";

/// Returns whether a pull failed because the image has no manifest for this machine.
pub fn is_mismatch(error: &Error) -> bool {
    error.daemon_says(&[
        "no matching manifest for",
        "no match for platform",
        "cannot be used on this platform",
        "no image found in",
    ])
}

/// Returns whether a node of architecture `node` runs programs for `image`, by itself or through an emulator. An
/// unknown architecture counts as runnable.
pub fn can_run(node: &str, image: &str) -> bool {
    can_run_with(Path::new(BINFMT), node, image)
}

fn can_run_with(binfmt: &Path, node: &str, image: &str) -> bool {
    let image = match architecture(image) {
        "armhf" | "armel" => "arm",
        "i386" | "i686" => "386",
        other => other,
    };
    node == image
        || matches!((node, image), ("", _) | (_, "" | "unknown" | "wasm") | ("arm64", "arm") | ("amd64", "386"))
        || is_emulated(binfmt, image)
}

fn is_emulated(binfmt: &Path, image: &str) -> bool {
    let names = match image {
        "amd64" => &["x86_64", "rosetta", "box64"][..],
        "386" => &["i386", "box86"],
        "arm64" => &["aarch64"],
        _ => &[image],
    };
    fs::read_dir(binfmt).into_iter().flatten().flatten().any(|entry| {
        names.iter().any(|name| entry.file_name().to_string_lossy().ends_with(name))
            && fs::read_to_string(entry.path()).is_ok_and(|text| text.starts_with("enabled"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_runs_its_own_its_32_bit_and_emulated_programs() {
        let binfmt = tempfile::tempdir().unwrap();
        fs::write(binfmt.path().join("qemu-riscv64"), "enabled\n").unwrap();
        fs::write(binfmt.path().join("qemu-aarch64"), "disabled\n").unwrap();
        for (node, image, expected) in [
            ("arm64", "aarch64", true),
            ("arm64", "arm", true),
            ("amd64", "386", true),
            ("amd64", "", true),
            ("amd64", "riscv64", true),
            ("amd64", "arm64", false),
            ("arm64", "amd64", false),
            ("arm", "arm64", false),
        ] {
            assert_eq!(can_run_with(binfmt.path(), node, image), expected, "{image} on {node}");
        }
    }
}
