//! Formats the status of a migration.

use std::fmt;

use super::{Member, Product, Status};
use crate::text::plain;

impl Status {
    /// Formats the status as one line of JSON.
    pub fn json(&self) -> String {
        serde_json::to_string(self).expect("a status can be serialized") + "\n"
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
                    "          {} serves no metrics here: `etcd preflight` lists the flags to change",
                    member.name
                )?,
                Some([]) => {}
                Some(changes) => {
                    writeln!(f, "          on {}, first {}", member.name, plain(&changes.join(", ")))?
                }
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
    vec![member.name.clone(), member.id.clone(), role, member.product.to_string(), version]
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.members.is_empty() {
            let rows: Vec<_> = self.members.iter().map(row).collect();
            f.write_str(&cli::print::table(&["NAME", "ID", "ROLE", "RUNS", "VERSION"], &rows))?;
            writeln!(f, "Data:     {}", plain(&self.data.text))?;
            self.write_rollback(f)?;
        }

        for blocker in &self.blockers {
            writeln!(f, "Blocker:  {}", blocker.text)?;
        }
        match &self.next {
            Some(next) => {
                writeln!(f, "Next: it is safe to stop {next}, and to start {} in its place.", self.target)
            }
            None if self.complete => writeln!(f, "Complete: all members run {}.", self.target),
            None => writeln!(f, "It is NOT safe to stop a member."),
        }
    }
}
