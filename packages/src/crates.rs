//! The crates that are linked into the binary.
//!
//! The list comes from `cargo tree`, because `cargo metadata` also includes crates pulled in by tests and by other
//! workspace members. `cargo metadata` supplies each crate's details.

use crate::Target;
use crate::toolchain::{cargo, command_output};
use anyhow::{Context, Result};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// A crate's name and version.
pub(crate) type CrateId = (String, String);

#[derive(Deserialize)]
pub(crate) struct Crate {
    pub name: String,
    pub version: String,
    pub authors: Vec<String>,
    pub repository: Option<String>,
    pub manifest_path: PathBuf,
    license: Option<String>,
    source: Option<String>,
    #[serde(skip)]
    pub depends_on: BTreeSet<CrateId>,
}

impl Crate {
    /// Whether the crate comes from outside this repository.
    pub fn is_third_party(&self) -> bool {
        self.source.is_some()
    }

    /// The license as an SPDX expression. Old crates write `/` for `OR`.
    pub fn license(&self) -> Result<String> {
        let license = self.license.as_ref().with_context(|| format!("{} declares no license", self.name))?;
        Ok(license.split('/').map(str::trim).collect::<Vec<_>>().join(" OR "))
    }
}

/// Returns the `rswarm` crate and all crates that it links for `target`, sorted by name.
pub(crate) fn linked_crates(target: Target) -> Result<Vec<Crate>> {
    #[derive(Deserialize)]
    struct Metadata {
        packages: Vec<Crate>,
    }
    let triple = target.triple();
    let mut tree = cargo();
    tree.args(["tree", "--locked", "--package", "rswarm", "--target", &triple, "--color", "never"]);
    let tree = command_output(tree.args(["--edges", "normal,no-proc-macro", "--prefix", "depth"]))?;
    let metadata = ["metadata", "--locked", "--format-version", "1", "--filter-platform", &triple];
    let metadata: Metadata = serde_json::from_str(&command_output(cargo().args(metadata))?)?;
    let mut crates_by_id: BTreeMap<CrateId, Crate> = metadata
        .packages
        .into_iter()
        .map(|package| ((package.name.clone(), package.version.clone()), package))
        .collect();
    let describe = |(id, depends_on): (CrateId, _)| {
        let found =
            crates_by_id.remove(&id).with_context(|| format!("cargo metadata does not list {id:?}"))?;
        Ok(Crate { depends_on, ..found })
    };
    parse_tree(&tree)?.into_iter().map(describe).collect()
}

/// Parses lines such as `2bytes v1.10.0 (*)`, which start with the depth, into each crate's direct dependencies.
fn parse_tree(tree: &str) -> Result<BTreeMap<CrateId, BTreeSet<CrateId>>> {
    let parse = |line: &str| {
        let (depth, rest) = line.split_at(line.find(|char: char| !char.is_ascii_digit())?);
        let mut fields = rest.split(' ');
        let id = (fields.next()?.to_owned(), fields.next()?.strip_prefix('v')?.to_owned());
        Some((depth.parse::<usize>().ok()?, id))
    };
    let mut graph = BTreeMap::<CrateId, BTreeSet<CrateId>>::new();
    let mut ancestors = Vec::<CrateId>::new();
    for line in tree.lines() {
        let (depth, id) =
            parse(line).with_context(|| format!("unexpected output of cargo tree: {line:?}"))?;
        ancestors.truncate(depth);
        if let Some(parent) = ancestors.last() {
            graph.entry(parent.clone()).or_default().insert(id.clone());
        }
        graph.entry(id.clone()).or_default();
        ancestors.push(id);
    }
    Ok(graph)
}
