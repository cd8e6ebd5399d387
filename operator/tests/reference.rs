//! Generates `docs/reference/crds.md` from the CRD types, and checks that the file is current.

use std::fmt::Write as _;

use operator::api::definitions;
use serde_json::{Value, json};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/crds.md");
const REGENERATE: &str = "UPDATE_REFERENCE=1 cargo test --manifest-path operator/Cargo.toml --test reference";

/// Fields with standard Kubernetes types, whose own fields are documented by Kubernetes.
const KUBERNETES_TYPES: [(&str, &str); 13] = [
    ("spec.pod.affinity", "Affinity"),
    ("spec.pod.env", "list of EnvVar"),
    ("spec.pod.imagePullSecrets", "list of LocalObjectReference"),
    ("spec.pod.resources", "ResourceRequirements"),
    ("spec.pod.securityContext", "PodSecurityContext"),
    ("spec.pod.tolerations", "list of Toleration"),
    ("spec.pod.topologySpreadConstraints", "list of TopologySpreadConstraint"),
    ("spec.pod.volumes[].configMap", "ConfigMapVolumeSource"),
    ("spec.pod.volumes[].csi", "CSIVolumeSource"),
    ("spec.pod.volumes[].emptyDir", "EmptyDirVolumeSource"),
    ("spec.pod.volumes[].projected", "ProjectedVolumeSource"),
    ("spec.pod.volumes[].secret", "SecretVolumeSource"),
    ("status.conditions", "list of Condition"),
];

fn type_name(schema: &Value) -> String {
    if let Some(values) = schema["enum"].as_array() {
        let values: Vec<_> =
            values.iter().filter_map(Value::as_str).map(|value| format!("`{value}`")).collect();
        return values.join(", ");
    }
    match schema["type"].as_str().expect("every field has a type") {
        "array" => format!("list of {}", type_name(&schema["items"])),
        "object" if schema["additionalProperties"].is_object() => {
            format!("map of {}", type_name(&schema["additionalProperties"]))
        }
        name => name.to_owned(),
    }
}

/// Appends a table row for each field of `object`, recursively.
fn write_fields(page: &mut String, prefix: &str, object: &Value) {
    for (name, schema) in object["properties"].as_object().into_iter().flatten() {
        let path = format!("{prefix}.{name}");
        let standard = KUBERNETES_TYPES.iter().find(|(known, _)| *known == path);
        let kind = standard.map_or_else(|| type_name(schema), |(_, kind)| (*kind).to_owned());
        let is_required = object["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
        let default = match &schema["default"] {
            Value::Null if is_required => "required".to_owned(),
            Value::Null => String::new(),
            value => format!("`{value}`"),
        };
        let description =
            schema["description"].as_str().unwrap_or_else(|| panic!("{path} needs a doc comment"));
        writeln!(page, "| `{path}` | {kind} | {default} | {} |", description.replace('\n', " ")).unwrap();
        if standard.is_none() {
            write_fields(page, &path, schema);
            write_fields(page, &format!("{path}[]"), &schema["items"]);
        }
    }
}

fn page() -> String {
    let mut page = String::from(
        "# CRD reference\n\n\
         <!-- Generated from operator/src/api. Do not edit. operator/README.md explains how to regenerate it. -->\n\n\
         These are the resources of the [operator](../kubernetes/operator.md). All are namespaced and have `apiVersion: retcd.io/v1`.\n\
         A required field is required only if its parent is present. A boolean without a default is false.\n\
         Capitalized types, such as Affinity, are those of the Kubernetes API.\n",
    );
    for definition in definitions() {
        let schema = &json!(definition.spec.versions[0])["schema"]["openAPIV3Schema"];
        let description = schema["description"].as_str().expect("every resource has a description");
        writeln!(page, "\n## {}\n\n{description}", definition.spec.names.kind).unwrap();
        for part in ["spec", "status"] {
            page += "\n| Field | Type | Default | Description |\n|---|---|---|---|\n";
            write_fields(&mut page, part, &schema["properties"][part]);
        }
    }
    page
}

#[test]
fn the_crd_reference_is_current() {
    let expected = page();
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(PAGE, &expected).expect("the page can be written");
    }
    let actual = std::fs::read_to_string(PAGE).unwrap_or_default();
    assert!(actual == expected, "docs/reference/crds.md is outdated. Run: {REGENERATE}");
}
