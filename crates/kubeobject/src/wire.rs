//! Parses protobuf messages into lists of fields, without a schema.

use types::varint;

/// A parsed message. Parsing never fails: bytes that cannot be parsed are kept in `rest`.
pub(crate) struct Wire<'a> {
    /// The fields, sorted by number. Repeated fields keep their original order.
    fields: Vec<Field<'a>>,
    /// The bytes after the last complete field.
    pub(crate) rest: &'a [u8],
}

/// One occurrence of a field in a message.
#[derive(Clone, Copy)]
pub(crate) struct Field<'a> {
    pub(crate) number: u32,
    pub(crate) value: Value<'a>,
}

impl Field<'_> {
    /// Returns whether the value is zero or empty. Kubernetes writes such fields, but they carry no information.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self.value, Value::Number(0) | Value::Fixed(0) | Value::Bytes(&[]))
    }
}

/// The value of a field, by wire type.
#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Number(u64),
    /// A fixed-width value of four or eight bytes.
    Fixed(u64),
    /// A length-delimited value: a string, bytes or a message.
    Bytes(&'a [u8]),
}

impl<'a> Wire<'a> {
    pub(crate) fn new(message: &'a [u8]) -> Self {
        let (mut fields, mut rest) = (Vec::new(), message);
        while let Some((field, remaining)) = field(rest) {
            fields.push(field);
            rest = remaining;
        }
        fields.sort_by_key(|field| field.number);
        Self { fields, rest }
    }

    /// Returns all occurrences of a field.
    pub(crate) fn numbered(&self, number: u32) -> &[Field<'a>] {
        let from = self.fields.partition_point(|field| field.number < number);
        let len = self.fields[from..].partition_point(|field| field.number == number);
        &self.fields[from..from + len]
    }

    /// Returns the bytes of each occurrence of a field.
    pub(crate) fn repeated(&self, number: u32) -> impl Iterator<Item = &'a [u8]> {
        self.numbered(number).iter().filter_map(|field| match field.value {
            Value::Bytes(bytes) => Some(bytes),
            _ => None,
        })
    }

    /// Iterates over the fields, grouped by number.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &[Field<'a>]> {
        self.fields.chunk_by(|one, next| one.number == next.number)
    }

    /// Returns the last occurrence of a field, which is the effective value of a non-repeated field.
    pub(crate) fn last(&self, number: u32) -> Option<Value<'a>> {
        self.numbered(number).last().map(|field| field.value)
    }

    /// Returns a field's bytes, or an empty slice if the field is absent.
    pub(crate) fn bytes(&self, number: u32) -> &'a [u8] {
        match self.last(number) {
            Some(Value::Bytes(bytes)) => bytes,
            _ => &[],
        }
    }

    /// Returns a field's text, or an empty string if the field is absent.
    pub(crate) fn text(&self, number: u32) -> String {
        String::from_utf8_lossy(self.bytes(number)).into_owned()
    }

    /// Returns a field's integer value, or 0 if the field is absent.
    pub(crate) fn integer(&self, number: u32) -> i64 {
        match self.last(number) {
            Some(Value::Number(value)) => value as i64,
            _ => 0,
        }
    }
}

/// Parses the first field, and returns it with the remaining bytes.
pub(crate) fn field(bytes: &[u8]) -> Option<(Field<'_>, &[u8])> {
    let (tag, bytes) = varint::decode(bytes).ok()?;
    let number = u32::try_from(tag >> 3).ok().filter(|number| *number != 0)?;
    let (value, rest) = match tag & 7 {
        0 => varint::decode(bytes).map(|(value, rest)| (Value::Number(value), rest)).ok()?,
        1 => {
            let (value, rest) = bytes.split_first_chunk()?;
            (Value::Fixed(u64::from_le_bytes(*value)), rest)
        }
        2 => {
            let (len, bytes) = varint::decode(bytes).ok()?;
            let (value, rest) = bytes.split_at_checked(usize::try_from(len).ok()?)?;
            (Value::Bytes(value), rest)
        }
        5 => {
            let (value, rest) = bytes.split_first_chunk()?;
            (Value::Fixed(u32::from_le_bytes(*value).into()), rest)
        }
        _ => return None,
    };
    Some((Field { number, value }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_come_by_number_and_the_rest_is_kept() {
        let wire = Wire::new(b"\x12\x01b\x08\x05\x12\x01c\x1d\x01\0\0\0\x22\x09short");
        let numbers: Vec<_> = wire.groups().map(|group| (group[0].number, group.len())).collect();
        assert_eq!(numbers, [(1, 1), (2, 2), (3, 1)]);
        assert_eq!((wire.integer(1), wire.text(2), wire.text(9)), (5, "c".into(), String::new()));
        assert_eq!(wire.rest, b"\x22\x09short");
    }

    #[test]
    fn varints_and_field_numbers_are_validated() {
        assert_eq!(Wire::new(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01").integer(1), -1);
        assert_eq!(Wire::new(&[0xff; 20]).rest.len(), 20);
        assert_eq!(Wire::new(b"\0\0").rest.len(), 2);
    }
}
