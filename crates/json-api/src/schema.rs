//! The message schemas needed for transcoding, built from the descriptors in the `proto` crate.
//!
//! Fields are kept in declaration order, which is also their order in the JSON output.

use std::collections::HashMap;
use std::sync::LazyLock;

use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// The schemas of the client API.
pub(crate) static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(proto::DESCRIPTORS).expect("the built-in descriptors are valid");
    Schema::new(&set)
});

/// Identifies a message type in [`SCHEMA`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageId(usize);

/// All message and enum types.
#[derive(Debug)]
pub(crate) struct Schema {
    messages: Vec<MessageType>,
    enums: Vec<EnumType>,
    by_name: HashMap<String, usize>,
}

#[derive(Debug, Default)]
pub(crate) struct MessageType {
    /// The fields in declaration order.
    pub(crate) fields: Vec<Field>,
    /// The fully qualified names of the oneofs.
    pub(crate) oneofs: Vec<String>,
    /// The index of each field, by both its JSON name and its proto name.
    by_name: HashMap<String, usize>,
    by_number: HashMap<u32, usize>,
}

/// A field of a message.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) json_name: String,
    pub(crate) number: u32,
    pub(crate) kind: Kind,
    pub(crate) repeated: bool,
    pub(crate) oneof: Option<usize>,
}

/// The field types that the client API uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    String,
    Bytes,
    Enum(usize),
    Message(MessageId),
}

#[derive(Debug)]
pub(crate) struct EnumType {
    pub(crate) full_name: String,
    values: Vec<(i32, String)>,
}

impl Schema {
    fn new(set: &FileDescriptorSet) -> Self {
        let mut names = Names::default();
        // Skip the proto2 storage formats. They use other field types and are never transcoded.
        let files = || set.file.iter().filter(|file| file.syntax() == "proto3");
        for file in files() {
            let prefix = format!(".{}", file.package());
            file.message_type.iter().for_each(|message| names.add(&prefix, message));
            file.enum_type.iter().for_each(|declared| names.add_enum(&prefix, declared));
        }
        let messages = names.messages.iter().map(|(name, message)| names.message(name, message)).collect();
        let enums = names.enums.iter().map(|(name, declared)| EnumType::new(name, declared)).collect();
        let by_name =
            names.message_numbers.iter().map(|(name, number)| (name[1..].to_owned(), *number)).collect();
        Self { messages, enums, by_name }
    }

    /// Looks up a message type by its fully qualified name, `package.Name`.
    pub fn message(&self, name: &str) -> Option<MessageId> {
        self.by_name.get(name).copied().map(MessageId)
    }

    pub(crate) fn get(&self, id: MessageId) -> &MessageType {
        &self.messages[id.0]
    }

    pub(crate) fn enumeration(&self, number: usize) -> &EnumType {
        &self.enums[number]
    }
}

/// Collects the declared types and assigns an index to each.
#[derive(Default)]
struct Names<'a> {
    messages: Vec<(String, &'a DescriptorProto)>,
    message_numbers: HashMap<String, usize>,
    enums: Vec<(String, &'a EnumDescriptorProto)>,
    enum_numbers: HashMap<String, usize>,
}

impl<'a> Names<'a> {
    fn add(&mut self, prefix: &str, message: &'a DescriptorProto) {
        let name = format!("{prefix}.{}", message.name());
        message.nested_type.iter().for_each(|nested| self.add(&name, nested));
        message.enum_type.iter().for_each(|declared| self.add_enum(&name, declared));
        self.message_numbers.insert(name.clone(), self.messages.len());
        self.messages.push((name, message));
    }

    fn add_enum(&mut self, prefix: &str, declared: &'a EnumDescriptorProto) {
        let name = format!("{prefix}.{}", declared.name());
        self.enum_numbers.insert(name.clone(), self.enums.len());
        self.enums.push((name, declared));
    }

    fn message(&self, full_name: &str, message: &DescriptorProto) -> MessageType {
        let oneofs = message.oneof_decl.iter().map(|oneof| format!("{}.{}", &full_name[1..], oneof.name()));
        let mut made = MessageType { oneofs: oneofs.collect(), ..MessageType::default() };
        for field in &message.field {
            let Some(kind) = self.kind(field) else { continue };
            let index = made.fields.len();
            made.by_number.insert(field.number() as u32, index);
            made.by_name.entry(field.name().to_owned()).or_insert(index);
            made.by_name.insert(field.json_name().to_owned(), index);
            made.fields.push(Field {
                name: field.name().to_owned(),
                json_name: field.json_name().to_owned(),
                number: field.number() as u32,
                kind,
                repeated: field.label() == Label::Repeated,
                oneof: field.oneof_index.map(|index| index as usize),
            });
        }
        made
    }

    /// Returns `None` for an unsupported field type. A test checks that no API message uses one.
    fn kind(&self, field: &prost_types::FieldDescriptorProto) -> Option<Kind> {
        Some(match field.r#type() {
            Type::Bool => Kind::Bool,
            Type::Int32 => Kind::Int32,
            Type::Int64 => Kind::Int64,
            Type::Uint32 => Kind::Uint32,
            Type::Uint64 => Kind::Uint64,
            Type::String => Kind::String,
            Type::Bytes => Kind::Bytes,
            Type::Enum => Kind::Enum(*self.enum_numbers.get(field.type_name())?),
            Type::Message => Kind::Message(MessageId(*self.message_numbers.get(field.type_name())?)),
            _ => return None,
        })
    }
}

impl MessageType {
    /// Looks up a field's index by its JSON name or its proto name.
    pub(crate) fn field_named(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// Looks up a field's index by its field number.
    pub(crate) fn field_numbered(&self, number: u32) -> Option<usize> {
        self.by_number.get(&number).copied()
    }
}

impl EnumType {
    fn new(name: &str, declared: &EnumDescriptorProto) -> Self {
        Self {
            full_name: name[1..].to_owned(),
            values: declared.value.iter().map(|value| (value.number(), value.name().to_owned())).collect(),
        }
    }

    pub(crate) fn number(&self, name: &str) -> Option<i32> {
        self.values.iter().find(|(_, known)| known == name).map(|(number, _)| *number)
    }

    pub(crate) fn name(&self, number: i32) -> Option<&str> {
        self.values.iter().find(|(known, _)| *known == number).map(|(_, name)| name.as_str())
    }
}

impl Kind {
    /// Returns the type name used in error messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Uint32 => "uint32",
            Self::Uint64 => "uint64",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Enum(_) => "enum",
            Self::Message(_) => "message",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_field_is_left_out() {
        let set = FileDescriptorSet::decode(proto::DESCRIPTORS).unwrap();
        let mut checked = 0;
        for file in set.file.iter().filter(|file| file.syntax() == "proto3") {
            for message in &file.message_type {
                let id = SCHEMA.message(&format!("{}.{}", file.package(), message.name())).unwrap();
                assert_eq!(SCHEMA.get(id).fields.len(), message.field.len(), "{}", message.name());
                checked += 1;
            }
        }
        assert!(checked > 100, "{checked} messages");
    }

    #[test]
    fn fields_are_found_by_both_names() {
        let range = SCHEMA.get(SCHEMA.message("etcdserverpb.RangeRequest").unwrap());
        assert_eq!(range.field_named("range_end"), Some(1));
        assert_eq!(range.field_named("rangeEnd"), Some(1));
        assert_eq!(range.field_named("RangeEnd"), None);
        assert_eq!(range.field_numbered(2), Some(1));
        let grant = SCHEMA.get(SCHEMA.message("etcdserverpb.LeaseGrantRequest").unwrap());
        assert_eq!((grant.field_named("TTL"), grant.field_named("ttl")), (Some(0), None));
    }
}
