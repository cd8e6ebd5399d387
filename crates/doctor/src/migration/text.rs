//! Formats the status of a migration.

use std::fmt;

use super::{Member, Product, Status};
use crate::text::plain;
use cli::text::printable_json;

impl Status {
    /// Formats the status as one line of JSON.
    pub fn json(&self) -> String {
        printable_json(serde_json::to_string(self).expect("a status can be serialized")) + "\n"
    }

    fn write_rollback(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(version) = &self.rollback_to else {
            return writeln!(f, "Rollback: the cluster version is unknown");
        };
        writeln!(f, "Rollback: possible to etcd {version}, but not to an older release")?;

        for member in self.members.iter().filter(|member| member.product == Product::Retcd) {
            match member.rollback_changes.as_deref() {
                None => writeln!(
                    f,
                    "          {} does not report its settings: `etcd preflight` lists the flags to change",
                    member.name
                )?,
                Some([]) => {}
                Some(changes) => {
                    writeln!(f, "          on {}, first {}", member.name, plain(&changes.join(", ")))?
                }
            }
            for warning in &member.rollback_warnings {
                writeln!(f, "          on {}, {}", member.name, plain(warning))?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Etcd => "etcd",
            Self::Retcd => "retcd",
            Self::Unknown => "unknown",
        })
    }
}

fn row(member: &Member) -> Vec<String> {
    let role = format!("{:?}", member.role).to_lowercase();
    let version = plain(member.version.as_deref().unwrap_or("unknown"));
    vec![
        member.name.clone(),
        member.id.clone(),
        role,
        member.product.to_string(),
        version,
        member.state.name().to_owned(),
    ]
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.cluster_writes.text)?;
        if !self.members.is_empty() {
            let rows: Vec<_> = self.members.iter().map(row).collect();
            f.write_str(&cli::print::table(&["NAME", "ID", "ROLE", "RUNS", "VERSION", "STATE"], &rows))?;
            writeln!(f, "Data:     {}", plain(&self.data.text))?;
            self.write_rollback(f)?;
        }
        if let Some(release) = &self.recommended_etcd {
            writeln!(f, "Note:     if the cluster will stay mixed for long, run etcd {release} or later")?;
        }

        for blocker in &self.blockers {
            writeln!(f, "Blocker:  {}", blocker.text)?;
        }
        match &self.next {
            Some(next) => {
                let changes = self.candidate().and_then(|member| member.rollback_changes.as_ref());
                let condition = if changes.is_some_and(|changes| !changes.is_empty()) {
                    " after the changes above"
                } else {
                    ""
                };
                writeln!(
                    f,
                    "Next: it is safe to stop {next}, and to start {} in its place{condition}.",
                    self.target
                )
            }
            None if self.complete => writeln!(f, "Complete: all members run {}.", self.target),
            None => writeln!(f, "It is NOT safe to stop a member."),
        }
    }
}
