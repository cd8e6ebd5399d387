//! Splits a protobuf message into its fields, and accepts whatever any release of etcd accepts.
//!
//! Unlike prost, etcd allows groups of any depth, end markers that belong to another group, keys beyond 32 bits and varints
//! that overflow.
//!
//! **Source**: the code that gogo/protobuf generates for etcd 3.5 and 3.6, which accepts more than the library of 3.7.

/// The bytes are not a protobuf message, even for etcd.
#[derive(Debug)]
pub struct Malformed;

pub struct Field<'a> {
    pub number: u32,
    pub value: Value<'a>,
}

pub enum Value<'a> {
    Varint(u64),
    Delimited(&'a [u8]),
    /// A group or a number of fixed size. No request has such a field.
    Other,
}

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const START_GROUP: u64 = 3;
const END_GROUP: u64 = 4;
const FIXED_32: u64 = 5;

/// Returns the fields of a message, without looking into them.
///
/// # Errors
/// Fails if the message is truncated, or has an invalid key.
pub fn fields(message: &[u8]) -> Result<Vec<Field<'_>>, Malformed> {
    let mut reader = Reader(message);
    let mut fields = Vec::new();
    while !reader.0.is_empty() {
        fields.push(reader.field()?);
    }
    Ok(fields)
}

/// The unread bytes of a message.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn field(&mut self) -> Result<Field<'a>, Malformed> {
        let key = self.varint()?;
        // Go keeps the low 32 bits of the number.
        let number = (key >> 3) as u32;
        if number.cast_signed() <= 0 {
            return Err(Malformed);
        }

        let value = match key & 7 {
            START_GROUP => self.group()?,
            wire_type => self.value(wire_type)?,
        };
        Ok(Field { number, value })
    }

    fn value(&mut self, wire_type: u64) -> Result<Value<'a>, Malformed> {
        match wire_type {
            VARINT => self.varint().map(Value::Varint),
            DELIMITED => {
                let len = usize::try_from(self.varint()?).map_err(|_| Malformed)?;
                self.take(len).map(Value::Delimited)
            }
            FIXED_64 => self.take(8).map(|_| Value::Other),
            FIXED_32 => self.take(4).map(|_| Value::Other),
            _ => Err(Malformed),
        }
    }

    /// Skips the rest of a group whose start marker has been read.
    fn group(&mut self) -> Result<Value<'a>, Malformed> {
        let mut open_groups = 1_usize;
        while open_groups > 0 {
            match self.varint()? & 7 {
                START_GROUP => open_groups += 1,
                END_GROUP => open_groups -= 1,
                wire_type => _ = self.value(wire_type)?,
            }
        }
        Ok(Value::Other)
    }

    fn varint(&mut self) -> Result<u64, Malformed> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.take(1)?[0];
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..len).ok_or(Malformed)
    }
}
