//! The JSON form of a [`Registry`].
//!
//! A register's value is serialized as a list of numbers, which takes about 14 bytes on disk per byte. Thousands of
//! volume bindings would take tens of megabytes, so when there are many Leases they are packed into one field,
//! `leases`, as base64 of CBOR. So is the log of conditional writes. All other registers keep their form, so that an
//! older build still finds the feature level and refuses to start.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use skein_base::features::{self, Feature};
use skein_consensus::election::{self, MAX_ALL, Registers, Voters};

use super::identity::Registry;

/// Prefix of the registers that hold Leases.
const LEASE_PREFIX: &str = "lease/";
/// Maximum total size of Leases that is stored unpacked.
const MAX_PLAIN_BYTES: usize = 64 * 1024;

/// A [`Registry`] as stored in its file.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredRegistry {
    voters: Voters,
    registers: Registers,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leases: Option<String>,
}

impl From<Registry> for StoredRegistry {
    fn from(Registry { voters, mut registers }: Registry) -> Self {
        let packs_leases = should_pack(&registers);
        let packed: Registers =
            registers.extract_if(.., |name, _| packs_leases && is_lease(name) || is_write(name)).collect();
        let leases = (!packed.is_empty())
            .then(|| STANDARD.encode(minicbor::to_vec(packed).expect("encoding into a Vec cannot fail")));
        Self { voters, registers, leases }
    }
}

impl TryFrom<StoredRegistry> for Registry {
    type Error = String;

    fn try_from(StoredRegistry { voters, mut registers, leases }: StoredRegistry) -> Result<Self, String> {
        if let Some(text) = leases {
            let bytes = STANDARD.decode(text).map_err(|error| format!("field leases: {error}"))?;
            let mut leases: Registers = minicbor::decode(&bytes).map_err(|error| format!("field leases: {error}"))?;
            registers.append(&mut leases);
        }
        Ok(Self { voters, registers })
    }
}

fn is_write(name: &str) -> bool {
    election::settled_name(name).unwrap_or(name).starts_with(skein_node::WRITE_LOG)
}

fn is_lease(name: &str) -> bool {
    election::settled_name(name).unwrap_or(name).starts_with(LEASE_PREFIX)
}

/// Returns whether the Leases are large enough to pack, and no build that would ignore the packed field can run on this
/// file.
fn should_pack(registers: &Registers) -> bool {
    let bytes: usize = registers.iter().filter(|(name, _)| is_lease(name)).map(|(_, lease)| lease.value.len()).sum();
    // A node that has just joined has only uncommitted registers.
    let uncommitted = || registers.iter().find(|(name, _)| election::settled_name(name) == Some(features::REGISTER));
    let level = registers.get(features::REGISTER).or_else(|| uncommitted().map(|(_, register)| register));
    let is_allowed =
        Feature::VolumeBindings.is_enabled(features::decode_level(level.map(|register| register.value.as_slice())));
    // Below that level, the committed and uncommitted Leases together cannot be this large.
    bytes > 2 * MAX_ALL || is_allowed && bytes > MAX_PLAIN_BYTES
}

#[cfg(test)]
mod tests {
    use skein_consensus::election::{Register, Stamp};

    use super::super::identity::REGISTERS;
    use super::super::registry::{self, RegistryWriter};
    use super::super::{Files, MemoryFiles, checksummed};
    use super::*;

    /// The file as builds below level 8 read it.
    #[derive(Deserialize)]
    struct OldRegistry {
        registers: Registers,
    }

    fn registry(levels: &[(&str, u32)], leases: usize) -> Registry {
        let register = |value| Register { stamp: Stamp::default(), value };
        let leases = (0..leases).map(|n| (format!("lease/kube-system/skein-deed-{n:020}"), register(vec![b'x'; 410])));
        let levels = levels.iter().map(|(name, level)| ((*name).to_owned(), register(features::encode_level(*level))));
        Registry { voters: Voters::default(), registers: leases.chain(levels).collect() }
    }

    fn saved(registry: &Registry) -> (MemoryFiles, RegistryWriter) {
        let (mut files, mut writer) = (MemoryFiles::default(), RegistryWriter::default());
        writer.save(&mut files, registry).unwrap();
        (files, writer)
    }

    fn read_by_old_build(files: &MemoryFiles) -> Registers {
        checksummed::read::<OldRegistry>(files, REGISTERS).unwrap().unwrap().registers
    }

    #[test]
    fn five_thousand_bindings_take_under_4_mb_and_a_change_only_appends() {
        for level in ["features/level", "~features/level"] {
            let mut registry = registry(&[(level, 8)], 5_000);
            let (mut files, mut writer) = saved(&registry);
            assert!(files.read(REGISTERS).unwrap().len() < 4_000_000);
            assert_eq!(read_by_old_build(&files).keys().collect::<Vec<_>>(), [level]);
            let before = files.written();
            registry.registers.values_mut().nth(7).unwrap().value[9] = b'y';
            writer.save(&mut files, &registry).unwrap();
            assert!(files.written() - before < 300);
            assert!(registry::read(&files, REGISTERS).unwrap() == Some(registry));
        }
    }

    #[test]
    fn an_old_build_reads_all_leases_until_level_8_is_committed() {
        let registry = registry(&[("features/level", 7), ("~features/level", 8)], 200);
        assert!(read_by_old_build(&saved(&registry).0) == registry.registers);
    }
}
