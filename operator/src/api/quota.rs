//! The entries of `spec.quotas`: limits on the keys, the bytes and the write rate under a prefix.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// The accepted values of `maxBytes` and `writeRate`. All of them fit into 64 bits.
const SIZES: &str = r"^([0-9]{1,15}|[0-9]{1,9}(\.[0-9]{1,3})?(k|M|G|Ki|Mi|Gi))$";

/// A quota rule for one key prefix.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[x_kube(validation = Rule::new("has(self.maxKeys) || has(self.maxBytes) || has(self.writeRate)")
    .message("set maxKeys, maxBytes or writeRate"))]
#[serde(rename_all = "camelCase")]
pub struct Quota {
    /// The key prefix. The empty string covers all keys.
    #[schemars(length(max = 256))]
    #[x_kube(validation = Rule::new("!self.startsWith('__retcd/quota/')")
        .message("the keys under __retcd/quota/ hold the rules and cannot be limited"))]
    pub prefix: String,
    /// The maximum number of keys. 0 allows none. If absent, the number is not limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_keys: Option<i64>,
    /// The maximum size of the current keys and values, such as `500Mi`. History is not counted. If absent, the size is
    /// not limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20))]
    #[x_kube(validation = Rule::new(format!("self.matches(r'{SIZES}')"))
        .message("maxBytes must be a number of bytes, or a number with the unit Ki, Mi, Gi, k, M or G, such as 500Mi"))]
    pub max_bytes: Option<String>,
    /// The maximum size written per second through each member, such as `100Ki`, and at least `1k`. If absent, the rate
    /// is not limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20))]
    #[x_kube(validation = Rule::new(format!("self.matches(r'{SIZES}')"))
        .message("writeRate must be a number of bytes, or a number with the unit Ki, Mi, Gi, k, M or G, such as 100Ki"))]
    pub write_rate: Option<String>,
    /// If true, the limits apply to each child of the prefix separately, such as `/tenants/a/` under `/tenants/`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub each_child: bool,
    /// `enforce` refuses writes over the limits. `warn` only logs and counts them.
    #[serde(default)]
    pub mode: QuotaMode,
}

/// What happens to a write that exceeds a rule.
#[derive(Serialize, Deserialize, schemars::JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum QuotaMode {
    #[default]
    Enforce,
    Warn,
}
