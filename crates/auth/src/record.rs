//! Encodes and decodes the records in the three auth buckets.
//!
//! Names are bytes, because etcd 3.5 stores names that are not UTF-8.

use bytes::Bytes;
use prost::{DecodeError, Message};
use proto::authpb;

/// The type of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermissionKind {
    Read,
    Write,
    ReadWrite,
    /// A value that no etcd release defines. It is stored unchanged and grants nothing.
    Unknown(i32),
}

/// A key range and the type of access granted to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub kind: PermissionKind,
    /// The first key of the range.
    pub key: Bytes,
    /// The exclusive end of the range. Empty means a single key, and one zero byte means no upper bound.
    pub range_end: Bytes,
}

/// A stored user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The user name, which is also the key in the bucket.
    pub name: Bytes,
    /// The bcrypt hash, or empty for a user without a password.
    pub password_hash: Bytes,
    /// The names of the user's roles, sorted.
    pub roles: Vec<Bytes>,
    /// Whether the user has no password and can authenticate only with a client certificate. It is `None` in records
    /// from etcd 3.3, which had no user options, and stays `None` when such a record is updated.
    pub no_password: Option<bool>,
}

/// A stored role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The role name, which is also the key in the bucket.
    pub name: Bytes,
    /// The permissions, sorted by key.
    pub permissions: Vec<Permission>,
}

/// A value in the `auth` bucket has the wrong length.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key} is {len} bytes long, not {expected}")]
pub struct AuthKeyError {
    /// The key of the value.
    pub key: &'static str,
    /// The actual length in bytes.
    pub len: usize,
    /// The expected length in bytes.
    pub expected: usize,
}

impl Permission {
    /// Returns whether this permission allows reading.
    pub fn reads(&self) -> bool {
        matches!(self.kind, PermissionKind::Read | PermissionKind::ReadWrite)
    }

    /// Returns whether this permission allows writing.
    pub fn writes(&self) -> bool {
        matches!(self.kind, PermissionKind::Write | PermissionKind::ReadWrite)
    }

    /// Returns the name of the permission type, as written to the server log.
    pub(crate) fn kind_name(&self) -> String {
        match self.kind {
            PermissionKind::Read => "READ".to_owned(),
            PermissionKind::Write => "WRITE".to_owned(),
            PermissionKind::ReadWrite => "READWRITE".to_owned(),
            PermissionKind::Unknown(_) => String::new(),
        }
    }

    /// Converts to the protobuf message used in responses and stored records.
    pub fn to_proto(&self) -> authpb::Permission {
        use authpb::permission::Type;
        let kind = match self.kind {
            PermissionKind::Read => Type::Read,
            PermissionKind::Write => Type::Write,
            PermissionKind::ReadWrite => Type::Readwrite,
            PermissionKind::Unknown(number) => return self.message(number),
        };
        self.message(kind.into())
    }

    fn message(&self, perm_type: i32) -> authpb::Permission {
        authpb::Permission { perm_type, key: self.key.clone(), range_end: self.range_end.clone() }
    }

    /// Converts from the protobuf message.
    pub(crate) fn from_proto(message: authpb::Permission) -> Self {
        use authpb::permission::Type;
        let kind = match Type::try_from(message.perm_type) {
            Ok(Type::Read) => PermissionKind::Read,
            Ok(Type::Write) => PermissionKind::Write,
            Ok(Type::Readwrite) => PermissionKind::ReadWrite,
            Err(_) => PermissionKind::Unknown(message.perm_type),
        };
        Self { kind, key: message.key, range_end: message.range_end }
    }
}

impl User {
    /// Encodes the user as a record of the `authUsers` bucket.
    pub fn encode(&self) -> Bytes {
        let message = authpb::User {
            name: self.name.clone(),
            password: self.password_hash.clone(),
            roles: self.roles.clone(),
            options: self.no_password.map(|no_password| authpb::UserAddOptions { no_password }),
        };
        message.encode_to_vec().into()
    }

    /// Decodes a record of the `authUsers` bucket. Records from etcd 3.3 have no options.
    pub fn decode(value: Bytes) -> Result<Self, DecodeError> {
        let message = decode_user_message(&value)?;
        Ok(Self {
            name: message.name,
            password_hash: message.password,
            roles: message.roles,
            no_password: message.options.map(|options| options.no_password),
        })
    }
}

impl Role {
    /// Encodes the role as a record of the `authRoles` bucket.
    pub fn encode(&self) -> Bytes {
        let message = authpb::Role {
            name: self.name.clone(),
            key_permission: self.permissions.iter().map(Permission::to_proto).collect(),
        };
        message.encode_to_vec().into()
    }

    /// Decodes a record of the `authRoles` bucket.
    pub fn decode(value: Bytes) -> Result<Self, DecodeError> {
        let message = authpb::Role::decode(value)?;
        let permissions = message.key_permission.into_iter().map(Permission::from_proto).collect();
        Ok(Self { name: message.name, permissions })
    }
}

/// Decodes a record of the `authUsers` bucket. etcd stores a user's options with the unknown fields that the client sent.
///
/// # Errors
/// Fails if the record is damaged.
pub fn decode_user_message(record: &[u8]) -> Result<authpb::User, DecodeError> {
    authpb::User::decode(record).or_else(|error| {
        goproto::fields(record)
            .and_then(|fields| goproto::decode_from_member(".authpb.User", fields))
            .map_err(|_| error)
    })
}

/// Returns a name for a response or the server log, with any invalid UTF-8 replaced.
pub fn name_text(name: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(name.as_ref()).into_owned()
}

/// Encodes the value of `authEnabled`.
pub fn encode_enabled(enabled: bool) -> Bytes {
    Bytes::from_static(if enabled { &[1] } else { &[0] })
}

/// Decodes `authEnabled`. As in etcd, any value other than the single byte 1 means disabled.
pub(crate) fn decode_enabled(value: Option<&[u8]>) -> bool {
    value == Some(&[1])
}

/// Encodes the value of `authRevision`.
pub fn encode_revision(revision: u64) -> Bytes {
    Bytes::copy_from_slice(&revision.to_be_bytes())
}

/// Decodes `authRevision`. Returns 0 if it is absent, which means a new store; etcd then writes 1.
pub(crate) fn decode_revision(value: Option<&[u8]>) -> Result<u64, AuthKeyError> {
    let Some(value) = value else { return Ok(0) };
    let wrong = |_| AuthKeyError { key: "authRevision", len: value.len(), expected: 8 };
    Ok(u64::from_be_bytes(value.try_into().map_err(wrong)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records from the fixture `clean-3.5.30`.
    const ALICE: &[u8] =
        b"\x0a\x05alice\x12<$2a$10$K.B/06PI9u9C465mKLsQ8.o6GqUO1le2I.nSj5A8ddechdRZ4oxIy\x1a\x06reader\"\x00";
    const READER: &[u8] =
        b"\x0a\x06reader\x12\x18\x12\x0a/registry/\x1a\x0a/registry0\x12\x0d\x08\x02\x12\x09counter/0";

    #[test]
    fn recorded_users_and_roles_are_read_and_written_back() {
        let alice = User::decode(Bytes::from_static(ALICE)).unwrap();
        assert_eq!(
            (&alice.name[..], &alice.roles[..], alice.no_password),
            (&b"alice"[..], &["reader".into()][..], Some(false))
        );
        assert!(alice.password_hash.starts_with(b"$2a$10$"));
        assert_eq!(alice.encode(), ALICE);

        let reader = Role::decode(Bytes::from_static(READER)).unwrap();
        let [registry, counter] = &reader.permissions[..] else { panic!("{reader:?}") };
        assert!(registry.reads() && !registry.writes());
        assert!(counter.reads() && counter.writes());
        assert_eq!(reader.encode(), READER);
    }

    #[test]
    fn the_enabled_flag_and_the_revision_round_trip() {
        assert!(decode_enabled(Some(&encode_enabled(true))));
        assert!(!decode_enabled(Some(&encode_enabled(false))));
        assert!(!decode_enabled(None));
        assert_eq!(decode_revision(Some(b"\0\0\0\0\0\0\0\x06")), Ok(6));
        assert_eq!(encode_revision(6), b"\0\0\0\0\0\0\0\x06"[..]);
        assert_eq!(decode_revision(None), Ok(0));
        let error = decode_revision(Some(b"\x06")).unwrap_err();
        assert_eq!(error.to_string(), "authRevision is 1 bytes long, not 8");
    }

    #[test]
    fn junk_is_refused() {
        assert!(User::decode(Bytes::from_static(b"\x0a")).is_err());
        // The roles have the wire type of a number.
        assert!(User::decode(Bytes::from_static(b"\x0a\x01u\x18\x01")).is_err());
    }

    #[test]
    fn names_that_are_not_utf8_are_read_and_written_back() {
        let record = Bytes::from_static(b"\x0a\x06j\xfcrgen\x1a\x01\xe4\x22\x00");
        assert_eq!(User::decode(record.clone()).unwrap().encode(), record);
    }

    #[test]
    fn options_may_have_a_field_of_the_wrong_wire_type() {
        let user = User::decode(Bytes::from_static(b"\x0a\x01u\x22\x04\x08\x01\x0a\x00")).unwrap();
        assert_eq!(user.no_password, Some(true));
    }

    #[test]
    fn an_unknown_kind_of_permission_is_kept_and_allows_nothing() {
        let role = Role::decode(Bytes::from_static(b"\x12\x02\x08\x09")).unwrap();
        let permission = &role.permissions[0];
        assert_eq!(permission.kind, PermissionKind::Unknown(9));
        assert!(!permission.reads() && !permission.writes());
        assert_eq!(role.encode(), b"\x12\x02\x08\x09"[..]);
    }
}
