//! The errors of etcd that do not make a step fail. Each text must equal the whole message after `etcdserver: `.

/// The errors to expect from one request.
pub struct Expected {
    /// The request is no longer needed, for example because an earlier attempt took effect.
    pub done: &'static [&'static str],
    /// The request may succeed later.
    pub not_yet: &'static [&'static str],
}

const UNHEALTHY: &str = "unhealthy cluster";
const TOO_FEW_STARTED: &str = "re-configuration failed due to not enough started members";

pub const ADD_LEARNER: Expected = Expected {
    done: &["Peer URLs already exists"],
    not_yet: &[UNHEALTHY, "too many learner members in cluster", TOO_FEW_STARTED],
};

pub const PROMOTE: Expected = Expected {
    done: &["can only promote a learner member", "member not found"],
    not_yet: &["can only promote a learner member which is in sync with leader", UNHEALTHY],
};

pub const REMOVE_MEMBER: Expected =
    Expected { done: &["member not found"], not_yet: &[UNHEALTHY, TOO_FEW_STARTED] };

pub const MOVE_LEADER: Expected = Expected {
    done: &["not leader"],
    not_yet: &["request timed out, leader transfer took too long", "bad leader transferee"],
};

pub const ENABLE_DOWNGRADE: Expected =
    Expected { done: &["cluster has a downgrade job in progress"], not_yet: &[] };

pub const CANCEL_DOWNGRADE: Expected = Expected { done: &["no inflight downgrade job"], not_yet: &[] };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_is_a_whole_error_message_of_the_server() {
        // The table of errors lacks the timeout of a leadership transfer, which has no gRPC code of its own.
        let table = include_str!("../../../crates/api/src/error.rs");
        let members = include_str!("../../../crates/server/src/node/members.rs");
        let errors = [table, members].concat().replace("etcdserver: ", "");

        let all = [ADD_LEARNER, PROMOTE, REMOVE_MEMBER, MOVE_LEADER, ENABLE_DOWNGRADE, CANCEL_DOWNGRADE];
        for text in all.iter().flat_map(|expected| expected.done.iter().chain(expected.not_yet)) {
            assert!(errors.contains(&format!("\"{text}\"")), "the server has no error {text:?}");
        }
    }
}
