//! Differential test of merge repair against the release 85a69058, on generated documents. If the two differed, nodes
//! of different builds would serve different objects for one document.
//!
//! `tests/golden/repair-1` holds `seeds.json.gz`, valid and invalid objects by `apiVersion/kind`, and `digests`, the
//! release's result for each case that [`cases`] derives from them. A failure means that a default or a validation rule
//! has changed for stored objects: see CONTRIBUTING.md for where it belongs.
//!
//! Never record the digests from today's code. After a change to the seeds or the generator, check out the release,
//! copy this file, its `mod` line, the dev-dependency `flate2` and the seeds there, and run the test with `UPDATE=1`.
//! That writes `digests` if there is no such file. Then copy it back.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::mem::discriminant;
use std::path::{Path, PathBuf};
use std::{env, fs};

use flate2::read::GzDecoder;
use serde_json::{Value, json};

use skein_object::custom::{self, KindNames};
use skein_object::{Key, defaults, kinds};

use super::{repaired, with_identity};
use crate::store::parts::intent_of;

const DIGEST_BYTES: usize = 4;
const MERGES_PER_SEED: usize = 2;

#[test]
fn repair_gives_the_results_of_the_release() {
    let is_recording = env::var_os("UPDATE").is_some() && !golden("digests").exists();
    let recorded = if is_recording { Vec::new() } else { fs::read(golden("digests")).unwrap() };
    let mut digests = Vec::new();
    let (mut untouched, mut reduced, mut unrepairable) = (0, 0, 0);
    for (name, seeds) in seeds() {
        let (api_version, kind) = name.rsplit_once('/').unwrap();
        let kind = kinds::by_api_version(api_version, kind).unwrap();
        let namespace = if kind.namespaced { "shop" } else { "" };
        for (case, (seed, document)) in cases(&seeds).enumerate() {
            let key = Key::new(kind, namespace, seed["metadata"]["name"].as_str().unwrap());
            let result = repaired(&key, document.clone());
            let json = serde_json::to_string(&result).unwrap();
            let at = digests.len();
            digests.extend_from_slice(&blake3::hash(json.as_bytes()).as_bytes()[..DIGEST_BYTES]);
            assert!(
                is_recording || recorded.get(at..digests.len()) == Some(&digests[at..]),
                "{name}, case {case}: repair differs from the release\ndocument: {document}\nresult: {json}"
            );
            match result {
                None => unrepairable += 1,
                Some(intent) if intent == defaulted(&key, document) => untouched += 1,
                Some(_) => reduced += 1,
            }
        }
    }
    if is_recording {
        fs::write(golden("digests"), &digests).unwrap();
    } else {
        assert_eq!(digests.len(), recorded.len(), "some recorded cases did not run");
    }
    let counts = format!("{untouched} untouched, {reduced} repaired by removal, {unrepairable} unrepairable");
    println!("{counts}");
    assert!(untouched >= 3000 && reduced >= 3000 && unrepairable >= 1000, "{counts}");
}

/// No digests of custom objects are recorded. The release checks only their metadata, by the same rules as that of a
/// RuntimeClass, whose digests are.
#[test]
fn custom_objects_are_repaired_like_runtime_classes() {
    let class = Key::new(&kinds::RUNTIME_CLASS, "", "a");
    let mut reduced = 0;
    for (name, seeds) in seeds() {
        let (api_version, kind) = name.rsplit_once('/').unwrap();
        // With the names of a built-in kind, a custom one must still get none of its rules and defaults.
        let built_in = kinds::by_api_version(api_version, kind).unwrap();
        let (plural, namespaced) = (built_in.plural, built_in.namespaced);
        let names = KindNames { group: "example.com", version: "v1", plural, kind, namespaced, subresources: &[] };
        let key = Key::new(custom::kind(names).unwrap(), if namespaced { "shop" } else { "" }, "a");
        for (_, document) in cases(&seeds) {
            let document = json!({"metadata": document["metadata"], "spec": document["spec"]});
            let result = repaired(&key, document.clone());
            assert_eq!(result, repaired(&class, document.clone()), "{name}: {document}");
            if let Some(intent) = result {
                assert_eq!(intent["spec"], document["spec"], "{name}");
                reduced += usize::from(intent != defaulted(&key, document));
            }
        }
    }
    assert!(reduced >= 10, "{reduced} repaired by removal");
}

fn golden(name: &str) -> PathBuf {
    Path::new("../../tests/golden/repair-1").join(name)
}

fn seeds() -> BTreeMap<String, Vec<Value>> {
    let mut json = String::new();
    GzDecoder::new(fs::File::open(golden("seeds.json.gz")).unwrap()).read_to_string(&mut json).unwrap();
    serde_json::from_str(&json).unwrap()
}

/// Returns what repair makes of a document from which it removes nothing.
fn defaulted(key: &Key, document: Value) -> Value {
    let mut object = with_identity(key, document);
    defaults::apply(key.kind, &mut object);
    Value::Object(intent_of(key.kind, object))
}

/// Generates the documents of one kind, each with its seed: the seed itself, then its merges with other seeds.
fn cases(seeds: &[Value]) -> impl Iterator<Item = (&Value, Value)> {
    let mut random = Random(seeds.len() as u64);
    (0..seeds.len() * (1 + MERGES_PER_SEED)).map(move |case| {
        let seed = &seeds[case % seeds.len()];
        let mut document = seed.clone();
        if case >= seeds.len() {
            let other = &seeds[random.below(seeds.len())];
            mix(&mut document, other, &mut random);
            for _ in 0..random.below(3) {
                damage(&mut document, &mut random);
            }
        }
        (seed, document)
    })
}

/// Mixes fields and list elements of `theirs` into `ours`, as a merge of concurrent edits does.
fn mix(ours: &mut Value, theirs: &Value, random: &mut Random) {
    match (ours, theirs) {
        (Value::Object(ours), Value::Object(theirs)) => {
            for (name, their) in theirs {
                if let Some(our) = ours.get_mut(name) {
                    mix(our, their, random);
                } else if random.one_in(2) {
                    ours.insert(name.clone(), their.clone());
                }
            }
        }
        (Value::Array(ours), Value::Array(theirs)) => {
            for (at, their) in theirs.iter().enumerate() {
                if at < ours.len() && !random.one_in(4) {
                    mix(&mut ours[at], their, random);
                } else if !ours.contains(their) {
                    ours.push(their.clone());
                }
            }
        }
        (ours, theirs) if random.one_in(2) => *ours = theirs.clone(),
        _ => {}
    }
}

/// Removes a field or an element, doubles an element, or swaps two scalars of one type, at a random depth.
fn damage(value: &mut Value, random: &mut Random) {
    let mut children: Vec<&mut Value> = match value {
        Value::Object(fields) => fields.values_mut().collect(),
        Value::Array(items) => items.iter_mut().collect(),
        _ => Vec::new(),
    };
    if children.is_empty() {
        return;
    }
    let at = random.below(children.len());
    let child = children.swap_remove(at);
    if child.is_object() || child.is_array() {
        if !random.one_in(5) {
            return damage(child, random);
        }
    } else if random.one_in(2)
        && let Some(sibling) = children.into_iter().find(|it| discriminant::<Value>(it) == discriminant(&*child))
    {
        return std::mem::swap(child, sibling);
    }
    match value {
        Value::Array(items) if random.one_in(2) => items.push(items[at].clone()),
        Value::Array(items) => drop(items.remove(at)),
        Value::Object(fields) => {
            let name = fields.keys().nth(at).unwrap().clone();
            fields.remove(&name);
        }
        _ => {}
    }
}

/// Knuth's 64-bit linear congruential generator. A library's sequence could change with its version.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % bound
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}
