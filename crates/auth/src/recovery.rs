//! The password for recovering from a lost root password.
//!
//! A member started with an empty `--auth-token` writes a random password into a file in its data directory. By
//! presenting this password, a client proves that it can read the data directory. The client is then allowed to manage
//! users as root. It would not be enough to check which operating system user owns the connection: if a local port
//! forwarder runs as root, all connections through it appear to come from root.
//!
//! A client without credentials gets an error that names the file, and `etcdctl` reads the password from that path.

use std::fmt;
use std::path::Path;

use aws_lc_rs::constant_time::verify_slices_are_equal;

/// The name of the password file in the `member` directory.
pub const FILE_NAME: &str = "auth-recovery-password";

/// Every recovery password starts with this prefix. A client checks for it, so that it never sends the contents of an
/// unrelated file to the server.
const PREFIX: &str = "retcd-recovery-";
const RANDOM_BYTES: usize = 32;
/// The maximum size of the file, including a line ending.
pub const MAX_FILE_BYTES: usize = PREFIX.len() + 2 * RANDOM_BYTES + 2;

const REFUSAL: &str = "etcdserver: user name is empty; this member is in recovery mode: \
                       log in as root with the password in the file ";

/// The recovery password of a running member.
#[derive(Clone)]
pub struct RecoveryPassword {
    text: String,
    refusal: String,
}

impl RecoveryPassword {
    /// Creates a password, which the caller stores in the file at the absolute `path`.
    pub fn new(random: [u8; RANDOM_BYTES], path: &Path) -> Self {
        let digits = gotext::hex(&random);
        Self { text: format!("{PREFIX}{digits}"), refusal: format!("{REFUSAL}{}", path.display()) }
    }

    /// Returns the password.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether a client presented this password. The comparison takes constant time.
    pub fn matches(&self, presented: &str) -> bool {
        verify_slices_are_equal(self.text.as_bytes(), presented.as_bytes()).is_ok()
    }

    /// Returns the error message for a client without credentials.
    pub fn refusal(&self) -> &str {
        &self.refusal
    }
}

impl fmt::Debug for RecoveryPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryPassword(..)")
    }
}

/// Extracts the path of the password file from a server's error message. Returns `None` unless `message` is the text of
/// [`RecoveryPassword::refusal`].
pub fn file_named_in(message: &str) -> Option<&Path> {
    let path = Path::new(message.strip_prefix(REFUSAL)?);
    (path.is_absolute() && path.ends_with(FILE_NAME)).then_some(path)
}

/// Extracts the password from the contents of a password file. Returns `None` for any other file.
pub fn password_in(content: &str) -> Option<&str> {
    Some(content.trim_end()).filter(|text| text.starts_with(PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_finds_the_password_from_the_refusal() {
        let path = Path::new("/var/lib/my etcd/member").join(FILE_NAME);
        let password = RecoveryPassword::new([7; 32], &path);
        assert_eq!(file_named_in(password.refusal()), Some(&*path));
        let content = format!("{}\n", password.text());
        assert!(content.len() <= MAX_FILE_BYTES);
        assert!(password.matches(password_in(&content).unwrap()));
        assert!(!password.matches("") && !password.matches(RecoveryPassword::new([8; 32], &path).text()));
        assert!(!format!("{password:?}").contains("0707"));
    }

    #[test]
    fn a_server_cannot_make_a_client_send_another_file() {
        for path in ["/etc/shadow", FILE_NAME, "/var/lib/auth-recovery-password/db"] {
            assert_eq!(file_named_in(&format!("{REFUSAL}{path}")), None, "{path}");
        }
        assert_eq!(password_in("root:x:0:0"), None);
    }
}
