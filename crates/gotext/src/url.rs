//! The percent escapes of Go's `net/url`. Member IDs are hashed from formatted URLs, so each byte matters.

/// Returns whether a host may contain this byte without an escape.
pub fn is_host_byte(byte: u8) -> bool {
    is_unreserved(byte) || b"!$&'()*+,;=:[]<>\"".contains(&byte)
}

/// Formats a host whose escapes have been decoded.
pub fn escape_host(host: &str) -> String {
    escape(host.as_bytes(), is_host_byte)
}

/// Formats a path as it was written, unless one of its bytes needs an escape.
pub fn format_path(written: &str) -> String {
    let is_valid = |byte| is_unreserved(byte) || b"!$&'()*+,;=:@[]%/".contains(&byte);
    if written.bytes().all(is_valid) {
        return written.to_owned();
    }

    escape(&decode(written), |byte| is_unreserved(byte) || b"$&+,/:;=@".contains(&byte))
}

/// Escapes each byte that `keep` rejects.
pub fn escape(bytes: &[u8], keep: impl Fn(u8) -> bool) -> String {
    let mut out = String::with_capacity(bytes.len());
    for &byte in bytes {
        match keep(byte) {
            true => out.push(byte as char),
            false => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

/// Decodes escapes, for example `%40` to `@`. A percent sign that begins no escape stays.
pub fn decode(text: &str) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();

    while let [first, after @ ..] = rest {
        if let [b'%', high, low, after @ ..] = rest
            && let (Some(high), Some(low)) = (digit(*high), digit(*low))
        {
            bytes.push((high * 16 + low) as u8);
            rest = after;
        } else {
            bytes.push(*first);
            rest = after;
        }
    }
    bytes
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte)
}
