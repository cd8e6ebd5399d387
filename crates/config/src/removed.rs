//! Flags that earlier etcd releases had and etcd 3.7 has removed.
//!
//! etcd rejects these flags. retcd accepts them, so that a command line or file written for 3.4, 3.5 or 3.6 still
//! starts the server. Most are mapped to their new name, with a warning. If both names are given, the new one takes
//! precedence.
//!
//! A flag that asks for a feature that no longer exists is rejected on the command line. In an environment variable or
//! a file, where etcd ignores it, it is ignored with a warning. The exception is a value that asks for a different kind
//! of process, such as the v2 proxy, which is always rejected.

use gotext::{parse_bool, parse_uint, quote};

use super::Config;
use super::gates::Gate;
use super::load::Notice;
use super::rollback::LenientValue;
use super::table::{self, Setting};

/// How a removed flag is handled.
#[derive(Debug)]
pub(super) enum Handling {
    /// It was renamed to this flag.
    Becomes(&'static str),
    /// It sets this feature gate.
    Gate(Gate),
    /// The value `true` means `--log-level=debug`.
    DebugLevel,
    /// It has no effect and needs no replacement.
    Nothing,
    /// Only the listed values are accepted. Any other value asks for a removed feature, and is rejected with the given
    /// reason.
    Only(&'static [&'static str], &'static str),
    /// The flag selects what kind of process to run, as `--proxy` does. Only the listed values are accepted. Unlike
    /// with `Only`, any other value is an error even in an environment variable or a file: ignoring it would start a
    /// server when the user asked for something else.
    Role(&'static [&'static str], &'static str),
}

/// The warning about a removed flag names the flag's replacement in the field `used-as`. This value is used there if
/// the flag has no replacement.
pub(super) const NOTHING: &str = "nothing";

/// A removed flag.
#[derive(Debug)]
pub(super) struct Removed {
    pub name: &'static str,
    pub is_bool: bool,
    pub handling: Handling,
}

const fn value(name: &'static str, handling: Handling) -> Removed {
    Removed { name, is_bool: false, handling }
}

const fn switch(name: &'static str, handling: Handling) -> Removed {
    Removed { name, is_bool: true, handling }
}

const NO_V2_DISCOVERY: &str =
    "v2 discovery no longer exists: use --discovery-token and --discovery-endpoints";
const NO_V2: &str = "the v2 API no longer exists: remove the setting";
const NO_PROXY: &str = "the v2 proxy no longer exists: use etcd gateway start";

pub(super) static REMOVED: &[Removed] = &[
    value(
        "experimental-bootstrap-defrag-threshold-megabytes",
        Handling::Becomes("bootstrap-defrag-threshold-megabytes"),
    ),
    value("experimental-compact-hash-check-time", Handling::Becomes("compact-hash-check-time")),
    value("experimental-compaction-batch-limit", Handling::Becomes("compaction-batch-limit")),
    value("experimental-compaction-sleep-interval", Handling::Becomes("compaction-sleep-interval")),
    value("experimental-corrupt-check-time", Handling::Becomes("corrupt-check-time")),
    value("experimental-distributed-tracing-address", Handling::Becomes("distributed-tracing-address")),
    value(
        "experimental-distributed-tracing-instance-id",
        Handling::Becomes("distributed-tracing-instance-id"),
    ),
    value(
        "experimental-distributed-tracing-sampling-rate",
        Handling::Becomes("distributed-tracing-sampling-rate"),
    ),
    value(
        "experimental-distributed-tracing-service-name",
        Handling::Becomes("distributed-tracing-service-name"),
    ),
    value("experimental-downgrade-check-time", Handling::Becomes("downgrade-check-time")),
    switch("experimental-enable-distributed-tracing", Handling::Becomes("enable-distributed-tracing")),
    switch("experimental-memory-mlock", Handling::Becomes("memory-mlock")),
    switch(
        "experimental-peer-skip-client-san-verification",
        Handling::Becomes("peer-skip-client-san-verification"),
    ),
    value("experimental-snapshot-catchup-entries", Handling::Becomes("snapshot-catchup-entries")),
    // etcd 3.5 and 3.6 use this spelling of `experimental-snapshot-catchup-entries` in configuration files.
    value("experimental-snapshot-catch-up-entries", Handling::Becomes("snapshot-catchup-entries")),
    value("experimental-warning-apply-duration", Handling::Becomes("warning-apply-duration")),
    value("experimental-warning-unary-request-duration", Handling::Becomes("warning-unary-request-duration")),
    value("experimental-watch-progress-notify-interval", Handling::Becomes("watch-progress-notify-interval")),
    switch("experimental-compact-hash-check-enabled", Handling::Gate(Gate::CompactHashCheck)),
    switch("experimental-enable-lease-checkpoint", Handling::Gate(Gate::LeaseCheckpoint)),
    switch("experimental-enable-lease-checkpoint-persist", Handling::Gate(Gate::LeaseCheckpointPersist)),
    switch("experimental-initial-corrupt-check", Handling::Gate(Gate::InitialCorruptCheck)),
    switch("experimental-stop-grpc-service-on-defrag", Handling::Gate(Gate::StopGrpcServiceOnDefrag)),
    switch(
        "experimental-txn-mode-write-with-shared-buffer",
        Handling::Gate(Gate::TxnModeWriteWithSharedBuffer),
    ),
    value("discovery", Handling::Only(&[""], NO_V2_DISCOVERY)),
    value("discovery-proxy", Handling::Nothing),
    switch("enable-v2", Handling::Only(&["false", "FALSE", "False", "f", "F", "0"], NO_V2)),
    value("experimental-enable-v2v3", Handling::Only(&[""], NO_V2)),
    value("proxy", Handling::Role(&["off", "false"], NO_PROXY)),
    value("proxy-failure-wait", Handling::Nothing),
    value("proxy-refresh-interval", Handling::Nothing),
    value("proxy-dial-timeout", Handling::Nothing),
    value("proxy-write-timeout", Handling::Nothing),
    value("proxy-read-timeout", Handling::Nothing),
    switch("next-cluster-version-compatible", Handling::Nothing),
    switch("debug", Handling::DebugLevel),
    value("log-output", Handling::Becomes("log-outputs")),
    value("log-package-levels", Handling::Nothing),
    value("experimental-backend-bbolt-freelist-type", Handling::Becomes("backend-bbolt-freelist-type")),
];

/// Values that were defaults before 3.7 and that etcd now rejects. Configuration files for older releases often contain
/// them.
const OLD_DEFAULTS: [(&str, &str); 3] =
    [("discovery-fallback", "proxy"), ("logger", "capnslog"), ("v2-deprecation", "not-yet")];

/// Whether `value` is a former default of the setting that is no longer supported.
pub(super) fn was_default(name: &str, value: &str) -> bool {
    OLD_DEFAULTS.contains(&(name, value))
}

/// Returns the warning that a former default value is ignored.
pub(super) fn old_default(name: &str, value: &str) -> Notice {
    Notice::warn("value was removed from etcd and is ignored; remove the setting")
        .field("setting", name.to_owned())
        .field("value", value.to_owned())
}

/// The warning about a flag whose replacement etcd 3.5 does not have. A member that emulates 3.5 omits it.
pub(super) const REPLACED_IN_3_6: &str = "setting was removed from etcd but is still accepted; use its replacement \
    once you no longer need to roll back to etcd 3.5";

/// Whether etcd 3.5 knows a replaced flag only by this name.
fn is_needed_by_3_5(name: &str) -> bool {
    name.starts_with("experimental-") && name != "experimental-backend-bbolt-freelist-type"
}

/// Returns the warning that a removed flag was mapped to its replacement, or has no effect.
pub(super) fn notice(name: &str, used_as: &str) -> Notice {
    let msg = match used_as {
        NOTHING => "setting was removed from etcd and has no effect; remove it",
        _ if is_needed_by_3_5(name) => REPLACED_IN_3_6,
        _ => "setting was removed from etcd but is still accepted; use its replacement",
    };
    Notice::warn(msg).field("setting", name.to_owned()).field("used-as", used_as.to_owned())
}

/// Returns the warning that a removed flag is ignored because its value is not supported.
pub(super) fn ignored(name: &str, reason: String) -> Notice {
    Notice::warn("setting was removed from etcd and is ignored; remove it")
        .field("setting", name.to_owned())
        .field("reason", reason)
}

/// Returns the removed flag with this name.
pub(super) fn find(name: &str) -> Option<&'static Removed> {
    REMOVED.iter().find(|removed| removed.name == name)
}

impl Removed {
    /// Returns the flag that replaces this one.
    pub fn successor(&self) -> Option<&'static Setting> {
        match self.handling {
            Handling::Becomes(name) => table::flag(name),
            _ => None,
        }
    }

    /// Whether ignoring this flag would start a different kind of process than the user asked for.
    pub fn changes_the_role(&self) -> bool {
        matches!(self.handling, Handling::Role(..))
    }

    /// Whether this is one of the timeouts of the v2 proxy, which etcd 3.5 parses even without that proxy.
    pub fn is_integer(&self) -> bool {
        self.name.starts_with("proxy-")
    }

    /// Records a value that retcd tolerates, if the releases that have this flag may refuse it.
    pub fn note_value(&self, value: &str, config: &mut Config) {
        let suits_etcd = match self.handling {
            _ if self.is_bool => parse_bool(value).is_some(),
            _ if self.is_integer() => parse_uint(value, 64).is_ok(),
            Handling::Role(..) => value == "off",
            _ => self.check(value).is_ok(),
        };
        if !suits_etcd {
            self.note_removal(config);
        }
    }

    /// Records that the releases that have this flag start only without it.
    pub fn note_removal(&self, config: &mut Config) {
        let value = LenientValue::of_removed(self, format!("remove the setting {}", self.name), config);
        config.lenient_values.extend(value);
    }

    /// Validates a value. The error contains only the reason, without the flag name.
    pub fn check(&self, value: &str) -> Result<(), String> {
        match &self.handling {
            Handling::Becomes(name) => match table::flag(name) {
                Some(setting) => setting.set(&mut Config::default(), value),
                None => Ok(()),
            },
            Handling::Gate(_) | Handling::DebugLevel => match parse_bool(value) {
                Some(_) => Ok(()),
                None => Err("parse error".to_owned()),
            },
            Handling::Nothing => Ok(()),
            Handling::Only(values, reason) | Handling::Role(values, reason) => {
                match values.contains(&value) {
                    true => Ok(()),
                    false => Err((*reason).to_owned()),
                }
            }
        }
    }

    /// Applies a validated value, unless the replacement was also given. Returns the equivalent current flag, or
    /// [`NOTHING`].
    pub fn apply(&self, config: &mut Config, value: &str) -> Result<String, String> {
        match &self.handling {
            Handling::Becomes(name) => {
                if config.is_given(name) {
                    config.lenient_values.push(LenientValue::superseded(self, name));
                } else if let Some(setting) = table::flag(name) {
                    setting.set(config, value)?;
                    config.given.insert((*name).to_owned());
                }
                Ok(format!("--{name}"))
            }
            Handling::Gate(gate) => {
                let on = parse_bool(value).ok_or("parse error")?;
                if !config.feature_gates.is_chosen(*gate) {
                    config.feature_gates.choose(*gate, on);
                }
                Ok(format!("--feature-gates={}={on}", gate.name()))
            }
            Handling::DebugLevel => {
                let on = parse_bool(value).ok_or("parse error")?;
                if !on {
                    return Ok(NOTHING.to_owned());
                }
                if !config.is_given("log-level") {
                    "debug".clone_into(&mut config.log.level);
                }
                Ok("--log-level=debug".to_owned())
            }
            Handling::Nothing => Ok(NOTHING.to_owned()),
            Handling::Only(values, reason) | Handling::Role(values, reason) => {
                match values.contains(&value) {
                    true => Ok(NOTHING.to_owned()),
                    false => Err(format!("--{}={} is refused: {reason}", self.name, quote(value))),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_exist_and_agree_on_form() {
        for removed in REMOVED {
            assert!(table::flag(removed.name).is_none(), "{} is both removed and active", removed.name);
            if let Handling::Becomes(name) = removed.handling {
                let setting = table::flag(name).unwrap_or_else(|| panic!("{name} is no flag"));
                assert_eq!(setting.is_bool(), removed.is_bool, "{name}");
            }
        }
    }
}
