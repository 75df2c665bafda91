//! The software bill of materials, in CycloneDX 1.5 JSON. It has no timestamp or serial number, so that it is
//! reproducible.

use crate::Toolchain;
use crate::crates::Crate;
use anyhow::{Context, Result};
use serde_json::{Value, json};

pub(crate) fn render(commit: &str, sha256: &str, crates: &[Crate], toolchain: &Toolchain) -> Result<String> {
    let top = crates.iter().find(|package| package.name == "rswarm").context("cargo does not list rswarm")?;
    let mut application = crate_component(top)?;
    application["type"] = "application".into();
    application["hashes"] = json!([{ "alg": "SHA-256", "content": sha256 }]);
    application["properties"] = json!([
        { "name": "rswarm:commit", "value": commit },
        { "name": "rswarm:target", "value": toolchain.target.triple() },
    ]);

    let glibc_version = toolchain.glibc_version();
    let mut glibc = component("glibc", &glibc_version, "LGPL-2.1-or-later");
    glibc["cpe"] = format!("cpe:2.3:a:gnu:glibc:{glibc_version}:*:*:*:*:*:*:*").into();
    let runtime = [glibc, component("rust-std", &toolchain.rust_version, "MIT OR Apache-2.0")];

    let mut components = runtime.to_vec();
    let mut dependencies = Vec::new();
    for package in crates {
        let mut depends_on: Vec<Value> =
            package.depends_on.iter().map(|(name, version)| bom_ref(name, version).into()).collect();
        if package.name == top.name {
            depends_on.extend(runtime.iter().map(|library| library["bom-ref"].clone()));
        } else {
            components.push(crate_component(package)?);
        }
        dependencies
            .push(json!({ "ref": bom_ref(&package.name, &package.version), "dependsOn": depends_on }));
    }
    let bom = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": application },
        "components": components,
        "dependencies": dependencies,
    });
    Ok(format!("{bom:#}\n"))
}

fn crate_component(package: &Crate) -> Result<Value> {
    let mut component = component(&package.name, &package.version, &package.license()?);
    // Only third-party crates get a package URL: type `cargo` refers to crates.io, where this repository's crates are
    // not published.
    if package.is_third_party() {
        component["purl"] =
            format!("pkg:cargo/{}@{}", package.name, package.version.replace('+', "%2B")).into();
    }
    if let Some(url) = &package.repository {
        component["externalReferences"] = json!([{ "type": "vcs", "url": url }]);
    }
    Ok(component)
}

fn component(name: &str, version: &str, license: &str) -> Value {
    json!({
        "type": "library",
        "bom-ref": bom_ref(name, version),
        "name": name,
        "version": version,
        "licenses": [{ "expression": license }],
    })
}

fn bom_ref(name: &str, version: &str) -> String {
    format!("{name}@{version}")
}
