//! Draws requests from the schemas of the client API, and mutates their encoding.
//!
//! The values come from small pools, so that requests meet each other's keys, leases, users and roles.

use std::collections::BTreeMap;

use env::{Random, SeededRandom};
use prost::Message;
use prost::encoding::encode_varint;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

const KEYS: &[&[u8]] = &[b"a", b"b", b"c", b"d", b"\xff", b"\0"];
const RANGE_ENDS: &[&[u8]] = &[b"", b"", b"", b"c", b"e", b"\0"];
const NAMES: &[&[u8]] = &[b"one", b"one", b"one", b"two", b"two", b"j\xc3\xbcrgen", b""];
const NOT_UTF8: &[&[u8]] = &[b"j\xfcrgen", b"j\xe4rgen", b"\xe2\x82"];
const NUMBERS: &[i64] = &[0, 0, 0, 1, 1, 2, 2, 3, 5, 300, -1, i64::MAX, i64::MIN];
/// A Unix socket, so that no member calls another host.
const PEER_URLS: &[&[u8]] =
    &[b"unix://absent:1", b"unix://absent:2", b"unix://\xfc:3", b"unix://a b:4", b"unix://%:5", b""];
/// The password of every user.
pub const PASSWORD: &str = "password";

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const START_GROUP: u64 = 3;
const END_GROUP: u64 = 4;
const FIXED_32: u64 = 5;

/// A method of the client API.
#[derive(Clone, Debug)]
pub struct Method {
    pub path: String,
    /// Whether a call may stay open without an answer.
    pub may_wait: bool,
    request_type: String,
}

/// A request with at most one mutation that has a size, such as a depth or a length.
#[derive(Debug)]
pub struct Case {
    pub method: Method,
    fields: Vec<Field>,
    /// The largest size to try, or 0 if nothing has a size.
    pub max_size: usize,
}

#[derive(Clone, Debug)]
enum Field {
    Number {
        number: u64,
        value: u64,
    },
    Bytes {
        number: u64,
        value: Vec<u8>,
    },
    Message {
        number: u64,
        fields: Vec<Field>,
    },
    /// Bytes that are inserted as they are.
    Raw(Vec<u8>),
    /// As many letters as the size says.
    Letters {
        number: u64,
    },
    /// As many unknown groups, each inside the previous one.
    Groups,
    /// The fields of a transaction, inside as many further transactions.
    Nested(Vec<Field>),
}

impl Case {
    /// Keeps a single member from adding a voter that never starts, which would end its quorum.
    pub fn add_only_learners(&mut self) {
        if self.method.path.ends_with("/MemberAdd") {
            self.fields.push(Field::Number { number: 2, value: 1 });
        }
    }

    pub fn encode(&self, size: usize) -> Vec<u8> {
        encode(&self.fields, size)
    }
}

fn encode(fields: &[Field], size: usize) -> Vec<u8> {
    let encode_field = |field: &Field| match field {
        Field::Number { number, value } => [key(*number, VARINT), varint(*value)].concat(),
        Field::Bytes { number, value } => delimited(*number, value),
        Field::Message { number, fields } => delimited(*number, &encode(fields, size)),
        Field::Raw(bytes) => bytes.clone(),
        Field::Letters { number } => delimited(*number, &b"x".repeat(size)),
        Field::Groups => groups(size),
        Field::Nested(fields) => nest(encode(fields, size), size),
    };
    fields.iter().flat_map(encode_field).collect()
}

/// Puts a transaction into the success branch of `levels` further ones.
pub fn nest(txn: Vec<u8>, levels: usize) -> Vec<u8> {
    (0..levels).fold(txn, |txn, _| delimited(2, &delimited(4, &txn)))
}

/// Returns an unknown field of nested groups.
pub fn groups(levels: usize) -> Vec<u8> {
    [key(99, START_GROUP).repeat(levels), key(99, END_GROUP).repeat(levels)].concat()
}

pub fn delimited(number: u64, content: &[u8]) -> Vec<u8> {
    [&key(number, DELIMITED), &varint(content.len() as u64), content].concat()
}

fn key(number: u64, wire_type: u64) -> Vec<u8> {
    varint(number << 3 | wire_type)
}

fn varint(value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(value, &mut bytes);
    bytes
}

pub struct Generator {
    random: SeededRandom,
    schemas: BTreeMap<String, DescriptorProto>,
    methods: Vec<Method>,
    /// Whether the current request may have values that stop etcd: unknown enum values and very long names.
    is_harsh: bool,
    /// Whether a range in a transaction may name a revision, and so make the transaction fail.
    has_failing_reads: bool,
}

impl Generator {
    pub fn new(seed: u64, has_failing_reads: bool) -> anyhow::Result<Self> {
        let mut schemas = BTreeMap::new();
        let mut methods = Vec::new();

        for file in FileDescriptorSet::decode(proto::DESCRIPTORS)?.file {
            let package = file.package();
            for message in &file.message_type {
                schemas.insert(format!(".{package}.{}", message.name()), message.clone());
            }
            for service in &file.service {
                methods.extend(service.method.iter().map(|method| Method {
                    path: format!("/{package}.{}/{}", service.name(), method.name()),
                    may_wait: method.server_streaming() || matches!(method.name(), "Lock" | "Campaign"),
                    request_type: method.input_type().to_owned(),
                }));
            }
        }
        Ok(Self { random: SeededRandom::new(seed), schemas, methods, is_harsh: false, has_failing_reads })
    }

    pub fn below(&mut self, bound: usize) -> usize {
        (self.random.next_u64() % bound as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, pool: &[T]) -> T {
        pool[self.below(pool.len())]
    }

    /// Draws a request. Without `is_harsh`, it avoids the values that are known to stop etcd.
    pub fn case(&mut self, is_harsh: bool) -> Case {
        self.is_harsh = is_harsh;
        let method = self.method();
        let mut fields = self.message(&method.request_type, 0);

        let max_size = match self.below(8) {
            0 if method.path.ends_with("/Txn") => {
                fields = vec![Field::Nested(fields)];
                200
            }
            1..4 => self.mutate(&mut fields),
            _ => 0,
        };
        Case { method, fields, max_size }
    }

    /// Prefers the methods that propose, and among them transactions.
    fn method(&mut self) -> Method {
        let part = self.pick(&["/Txn", "/Txn", "/Put", "KV/", "Lease/", "Auth/", "Auth/", "Auth/", "/"]);
        let candidates: Vec<_> =
            self.methods.iter().filter(|method| method.path.contains(part)).cloned().collect();
        candidates[self.below(candidates.len())].clone()
    }

    fn message(&mut self, type_name: &str, depth: usize) -> Vec<Field> {
        let schema = self.schemas[type_name].field.clone();
        let alternatives: Vec<_> = schema.iter().filter(|field| field.oneof_index.is_some()).collect();
        let chosen = if alternatives.is_empty() { None } else { Some(self.pick(&alternatives)) };

        let mut fields = Vec::new();
        for field in &schema {
            let count = if field.oneof_index.is_some() {
                usize::from(chosen == Some(field))
            } else if field.name() == "revision" && depth > 0 && !self.has_failing_reads {
                0
            } else if field.label() == Label::Repeated {
                self.below(if depth < 5 { 3 } else { 1 })
            } else if matches!(field.r#type(), Type::Bytes | Type::String | Type::Message | Type::Enum) {
                usize::from(!self.one_in(20))
            } else {
                usize::from(self.one_in(if matches!(field.name(), "ID" | "TTL") { 1 } else { 6 }))
            };
            fields.extend((0..count).map(|_| self.field(field, depth)));
        }
        fields
    }

    fn field(&mut self, schema: &FieldDescriptorProto, depth: usize) -> Field {
        let number = schema.number() as u64;
        match schema.r#type() {
            Type::Message => Field::Message { number, fields: self.message(schema.type_name(), depth + 1) },
            Type::Bytes | Type::String => Field::Bytes { number, value: self.text(schema).to_vec() },
            Type::Bool => Field::Number { number, value: 1 },
            Type::Enum if self.is_harsh && self.one_in(8) => {
                Field::Number { number, value: self.pick(&[3, 4, 9, u64::MAX]) }
            }
            Type::Enum => Field::Number { number, value: self.below(3) as u64 },
            _ => Field::Number { number, value: self.pick(NUMBERS).cast_unsigned() },
        }
    }

    fn text(&mut self, schema: &FieldDescriptorProto) -> &'static [u8] {
        match schema.name() {
            "range_end" => self.pick(RANGE_ENDS),
            "peerURLs" => self.pick(PEER_URLS),
            "version" => self.pick(&[&b"3.4"[..], b"3.5", b"3.6", b"9.9.9", b"\xff"]),
            _ if schema.r#type() == Type::Bytes => self.pick(KEYS),
            _ if self.one_in(6) => self.pick(NOT_UTF8),
            "password" => PASSWORD.as_bytes(),
            _ => self.pick(NAMES),
        }
    }

    /// Changes one message among `fields` and its nested ones. Returns the largest size of the mutation.
    fn mutate(&mut self, fields: &mut Vec<Field>) -> usize {
        let position = self.below(fields.len() + 1);
        if let Some(Field::Message { fields, .. }) = fields.get_mut(position)
            && !self.one_in(4)
        {
            return self.mutate(fields);
        }

        let number =
            self.pick(&[1, 1, 2, 3, 4, 5, 6, 64, 99, (1 << 29) - 1, 1 << 30, 1 << 32 | 1, 1 << 32 | 99]);
        let (field, max_size) = match self.below(10) {
            0 => (Field::Groups, 300),
            1 if self.is_harsh => {
                fields.push(Field::Letters { number: 1 });
                return 1 << 16;
            }
            2 => (fields.get(position).cloned().unwrap_or(Field::Raw(Vec::new())), 0),
            3 => (Field::Raw([key(number, FIXED_32), vec![1; 4]].concat()), 0),
            4 => (Field::Raw([key(number, FIXED_64), vec![1; 8]].concat()), 0),
            // A varint that overflows.
            5 => (Field::Raw([key(99, VARINT), vec![0xff; 9], vec![0x7f]].concat()), 0),
            6 => {
                (Field::Raw([key(number, START_GROUP), key(self.pick(&[0, number]), END_GROUP)].concat()), 0)
            }
            7 => (Field::Raw((0..self.below(5)).map(|_| self.below(256) as u8).collect()), 0),
            8 => (Field::Number { number, value: 0 }, 0),
            _ => (Field::Bytes { number, value: self.pick(KEYS).to_vec() }, 0),
        };
        fields.insert(position, field);
        max_size
    }
}
