//! Warnings about files of one volume whose paths are equal or contain each other.

use std::collections::BTreeMap;

use crate::validation::field::{Field, quoted};

use super::warnings::Warnings;

/// Maximum number of overlaps that are reported for one file.
const MAX_OVERLAPS: usize = 16;
/// Maximum number of a path's ancestors that are looked up.
const MAX_DEPTH: usize = 64;

/// Adds the warnings about the `volumes` of a pod spec.
pub(super) fn of_volumes(volumes: &Field<'_>, warnings: &mut Warnings) {
    for volume in volumes.items() {
        let name = quoted(volume.child("name").text());
        let (mut files, mut kind) = (Vec::new(), "Projected".to_owned());
        if let Some((source, items)) = mapped_files(&volume) {
            files.extend(items.into_iter().map(|path| (path, String::new())));
            kind = source;
        }
        for projection in volume.child("projected").child("sources").items() {
            if projection.len() == 0 {
                warnings.0.push(format!("volume {name} (Projected) has no sources provided"));
            }
            files.extend(projected_files(&projection));
        }
        warnings
            .0
            .extend(overlaps(&files).iter().map(|pair| format!("volume {name} ({kind}): overlapping paths: {pair}")));
    }
}

/// Returns the description and the paths of the ConfigMap, Secret or downward API source of a volume or projection.
fn mapped_files<'a>(owner: &Field<'a>) -> Option<(String, Vec<&'a str>)> {
    let kinds = [("configMap", "ConfigMap"), ("secret", "Secret"), ("downwardAPI", "DownwardAPI")];
    let (field, kind) = kinds.into_iter().find(|(field, _)| owner.has(field))?;
    let source = owner.child(field);
    let name = source.value["secretName"].as_str().or(source.value["name"].as_str());
    let description = name.map_or_else(|| kind.to_owned(), |name| format!("{kind} {}", quoted(name)));
    let paths = source.child("items").items().map(|item| item.child("path").text()).collect();
    Some((description, paths))
}

/// Returns the path and the source of each file of a projection.
fn projected_files<'a>(projection: &Field<'a>) -> Vec<(&'a str, String)> {
    if let Some((source, paths)) = mapped_files(projection) {
        return paths.into_iter().map(|path| (path, source.clone())).collect();
    }
    let bundle = &projection.value["clusterTrustBundle"];
    let bundle = quoted(bundle["name"].as_str().or(bundle["signerName"].as_str()).unwrap_or_default());
    let files = [
        ("serviceAccountToken", "path", "ServiceAccountToken".to_owned()),
        ("clusterTrustBundle", "path", format!("ClusterTrustBundle {bundle}")),
        ("podCertificate", "certificateChainPath", "PodCertificate chain".to_owned()),
        ("podCertificate", "keyPath", "PodCertificate key".to_owned()),
        ("podCertificate", "credentialBundlePath", "PodCertificate credential bundle".to_owned()),
    ];
    files.into_iter().map(|(kind, field, source)| (projection.child(kind).child(field).text(), source)).collect()
}

/// Describes each pair of a file and an earlier one that it overlaps with.
fn overlaps(files: &[(&str, String)]) -> Vec<String> {
    let describe = |i: usize| match (quoted(files[i].0.trim_end_matches('/')), &files[i].1) {
        (path, source) if source.is_empty() => path,
        (path, source) => format!("{path} ({source})"),
    };
    let (mut earlier, mut found) = (BTreeMap::<&str, Vec<usize>>::new(), Vec::new());
    for (i, path) in files.iter().map(|(path, _)| path.trim_end_matches('/')).enumerate() {
        if path.is_empty() {
            continue;
        }
        let directory = format!("{path}/");
        let ancestors = path.match_indices('/').take(MAX_DEPTH).map(|(end, _)| &path[..end]);
        let above = ancestors.chain([path]).filter_map(|path| earlier.get(path));
        let from = (std::ops::Bound::Included(directory.as_str()), std::ops::Bound::Unbounded);
        let below = earlier.range::<str, _>(from).take_while(|(other, _)| other.starts_with(&directory));
        let mut others: Vec<_> = above.chain(below.map(|(_, at)| at)).flatten().copied().take(MAX_OVERLAPS).collect();
        others.sort_unstable();
        found.extend(others.into_iter().map(|other| format!("{} with {}", describe(i), describe(other))));
        earlier.entry(path).or_default().push(i);
    }
    found
}
