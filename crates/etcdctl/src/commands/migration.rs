//! `migration status`: says whether it is safe to stop the next member.

use cli::{FlagSpec, Kind};
use doctor::migration::{self, Goal, Status};

use super::safety::{self, Check};
use crate::failure::Failure;
use crate::print::write_stdout;
use crate::session::Session;

pub static FLAGS: &[FlagSpec] = &[
    safety::WAIT,
    safety::WAIT_TIMEOUT,
    FlagSpec::new(
        "expect",
        Kind::List,
        "fail unless the members with these names, or all, already run retcd (with --rollback: etcd)",
    ),
    FlagSpec::new("rollback", Kind::Bool, "guide the rollback from retcd to etcd"),
    safety::ALLOW_DOWNTIME,
    safety::ALLOW_UNKNOWN,
    crate::whole_cluster::FLAG,
    FlagSpec::new("allow-uncompared", Kind::Bool, "accept that the members' data have not been compared"),
    FlagSpec::new(
        "allow-old-etcd",
        Kind::Bool,
        "accept etcd patch releases whose data can diverge from retcd's",
    ),
];

pub async fn status(session: &mut Session) -> Result<(), Failure> {
    let check = Check::new(session, "migration status")?;
    let flags = session.flags();
    let goal = Goal {
        is_rollback: flags.bool("rollback"),
        expected: flags.list("expect"),
        allows_downtime: check.risks.downtime,
        allows_uncompared: flags.bool("allow-uncompared"),
        allows_old_etcd: flags.bool("allow-old-etcd"),
        allows_unknown: check.risks.unknown.clone(),
    };
    if flags.is_given("expect") && goal.expected.is_empty() {
        return Err(Failure::arguments("--expect is empty: give a member's name, or all"));
    }

    let status = check.repeat(async || migration::check(&check.access, &goal).await, Status::awaited).await;
    write_stdout(if check.is_json { status.json() } else { status.to_string() }.as_bytes());
    check.settings.name_unasked(&status.unasked);
    safety::exit_status(status.safe, status.members.len())
}
