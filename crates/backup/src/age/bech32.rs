//! Bech32, the checksummed text encoding of keys.

use std::ops::RangeInclusive;

use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Checksum, Fe1024, Hrp};

/// Bech32 without its limit of 1,023 characters, which `age` ignores. A post-quantum public key is longer.
enum Unlimited {}

impl Checksum for Unlimited {
    type MidstateRepr = u32;
    type CorrectionField = Fe1024;

    const CODE_LENGTH: usize = usize::MAX;
    const CHECKSUM_LENGTH: usize = Bech32::CHECKSUM_LENGTH;
    const GENERATOR_SH: [u32; 5] = Bech32::GENERATOR_SH;
    const TARGET_RESIDUE: u32 = Bech32::TARGET_RESIDUE;
    const ROOT_GENERATOR: Fe1024 = Bech32::ROOT_GENERATOR;
    const ROOT_EXPONENTS: RangeInclusive<usize> = Bech32::ROOT_EXPONENTS;
}

/// Decodes the `N` bytes that follow `prefix`, in either case. Returns `None` if `text` is not such a key.
pub(super) fn decode<const N: usize>(prefix: &str, text: &str) -> Option<[u8; N]> {
    let key = CheckedHrpstring::new::<Unlimited>(text).ok()?;
    if key.hrp() != Hrp::parse_unchecked(prefix) || key.validate_segwit_padding().is_err() {
        return None;
    }
    Vec::from_iter(key.byte_iter()).try_into().ok()
}

/// Encodes a key in lowercase.
pub(super) fn encode(prefix: &str, bytes: &[u8]) -> String {
    bech32::encode::<Unlimited>(Hrp::parse_unchecked(prefix), bytes).expect("the length has no limit")
}

#[cfg(test)]
mod tests {
    use bech32::{Bech32m, Fe32, Fe32IterExt as _};

    use super::*;

    #[test]
    fn a_key_has_one_encoding_in_each_case() {
        let long = encode("age1pq", &[7; 1216]);
        assert_eq!(decode("age1pq", &long), Some([7; 1216]));
        assert_eq!(decode("age1pq", &long.to_uppercase()), Some([7; 1216]));
        assert_eq!(decode::<1216>("age1pq", &long.replacen('a', "A", 1)), None);
        assert_eq!(decode::<1216>("age", &long), None);

        let prefix = Hrp::parse_unchecked("age");
        let padded = [Fe32::Q, Fe32::P].into_iter().with_checksum::<Bech32>(&prefix).chars();
        assert_eq!(decode::<1>("age", &String::from_iter(padded)), None, "the padding is not zero");
        assert_eq!(decode::<1>("age", &bech32::encode::<Bech32m>(prefix, &[0]).unwrap()), None);
    }
}
