//! Keeps values in a temporary file, because one revision can delete gigabytes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use env::real::RealDisk;
use env::{Disk as _, File, OpenMode};
use prost::Message as _;
use proto::mvccpb::KeyValue;
use scratch::{Space, Writer};

use crate::Error;

pub(crate) struct Spool<'a> {
    writer: Writer<'a>,
    file: Arc<dyn File>,
    len: u64,
}

/// A value that stays readable after its source and the scratch directory are gone.
#[derive(Clone)]
pub(crate) enum Value {
    Spooled { file: Arc<dyn File>, offset: u64, len: usize },
    InMemory(Box<KeyValue>),
}

impl<'a> Spool<'a> {
    pub fn new(space: &'a Space, name: &str) -> Result<Self, Error> {
        let path = space.dir().join(name);
        let writer = space.create(&path)?;
        Ok(Self { writer, file: RealDisk.open(&path, OpenMode::Read)?, len: 0 })
    }

    /// Stores an encoded `KeyValue`.
    pub fn keep(&mut self, record: &[u8]) -> Result<Value, Error> {
        self.writer.append(record)?;
        let offset = self.len;
        self.len += record.len() as u64;
        Ok(Value::Spooled { file: self.file.clone(), offset, len: record.len() })
    }
}

impl Value {
    pub fn read(&self) -> io::Result<KeyValue> {
        match self {
            Self::InMemory(kv) => Ok(*kv.clone()),
            Self::Spooled { file, offset, len } => {
                let mut record = vec![0; *len];
                if file.read_at(&mut record, *offset)? < *len {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                Ok(KeyValue::decode(Bytes::from(record))?)
            }
        }
    }
}
