//! Certificate policies: a CA can require that one policy is valid along the whole chain below it.
//!
//! etcd accepts any policy, so it only matters whether the valid policy tree ends up empty. It is therefore enough to track
//! the policies that the deepest level of the tree expects in the next certificate.
//!
//! **Source**: RFC 5280, section 6.1; Go's `crypto/x509/verify.go`, which ignores the policy extensions of the root.

use std::collections::BTreeSet;

use keyfile::der::{INTEGER, OID, SEQUENCE};

use crate::certificate::Certificate;
use crate::der::{Reader, arcs};

const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// The policy extensions of one certificate. Policies are encoded OIDs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    asserted: BTreeSet<Vec<u8>>,
    /// The policy mappings. Each pair holds a policy of this CA's issuer, and the equivalent policy in the certificates
    /// that this CA issues.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    // Each of the next three fields is a restriction that takes effect further down the chain. The value is the number
    // of certificates that may follow this one before the restriction applies.
    require_explicit: Option<usize>,
    inhibit_mapping: Option<usize>,
    inhibit_any: Option<usize>,
}

/// Each method reads one extension, and returns `None` if it is invalid.
impl Policies {
    pub(crate) fn read_policies(&mut self, list: Reader<'_>) -> Option<()> {
        list.each(SEQUENCE, |mut information| {
            let policy = information.take(OID).filter(|policy| arcs(policy).is_some())?;
            self.asserted.insert(policy.to_vec()).then_some(())
        })
    }

    pub(crate) fn read_mappings(&mut self, list: Reader<'_>) -> Option<()> {
        list.each(SEQUENCE, |mut pair| {
            self.mappings.push((pair.take(OID)?.to_vec(), pair.take(OID)?.to_vec()));
            pair.end()
        })
    }

    pub(crate) fn read_constraints(&mut self, mut fields: Reader<'_>) -> Option<()> {
        for (tag, limit) in [(0x80, &mut self.require_explicit), (0x81, &mut self.inhibit_mapping)] {
            if let Some(number) = fields.optional(tag) {
                *limit = Some(Reader::new(number).into_number()?);
            }
        }
        fields.end()
    }

    pub(crate) fn read_inhibit_any(&mut self, value: &[u8]) -> Option<()> {
        self.inhibit_any = Some(Reader::only(value, INTEGER)?.into_number()?);
        Some(())
    }
}

/// Returns whether a chain, ordered from leaf to root, satisfies its policy constraints.
pub(crate) fn is_satisfied(chain: &[&Certificate]) -> bool {
    let [leaf, intermediates @ .., _root] = chain else { return true };
    let mut expected = BTreeSet::from([ANY_POLICY]);
    // These counters hold how many more certificates may follow before an explicit policy is required, policy mapping
    // is forbidden, and `anyPolicy` is ignored. They are decremented along the chain, and each restriction takes effect
    // at zero.
    let (mut explicit, mut mapping, mut any) = (chain.len(), chain.len(), chain.len());
    for certificate in intermediates.iter().rev() {
        let policies = &certificate.policies;
        let is_self_issued = certificate.subject == certificate.issuer;
        let valid = valid_policies(&expected, policies, any > 0 || is_self_issued);
        expected = valid.clone();
        for (from, _) in &policies.mappings {
            expected.remove(&from[..]);
        }
        for (from, to) in &policies.mappings {
            if mapping > 0 && (from == ANY_POLICY || to == ANY_POLICY) {
                return false;
            }
            if mapping > 0 && (valid.contains(&from[..]) || valid.contains(ANY_POLICY)) {
                expected.insert(to);
            }
        }
        for (counter, limit) in [
            (&mut explicit, policies.require_explicit),
            (&mut mapping, policies.inhibit_mapping),
            (&mut any, policies.inhibit_any),
        ] {
            *counter = counter.saturating_sub(usize::from(!is_self_issued)).min(limit.unwrap_or(usize::MAX));
        }
    }
    let is_required = explicit <= 1 || leaf.policies.require_explicit == Some(0);
    !is_required || !valid_policies(&expected, &leaf.policies, any > 0).is_empty()
}

/// Returns the policies of a certificate that the CAs above it allow. `expected` holds the allowed policies. If
/// `allows_any` is set and the certificate asserts `anyPolicy`, the result includes all of `expected`.
fn valid_policies<'c>(
    expected: &BTreeSet<&'c [u8]>,
    policies: &'c Policies,
    allows_any: bool,
) -> BTreeSet<&'c [u8]> {
    let is_expected = |policy: &&[u8]| expected.contains(policy) || expected.contains(ANY_POLICY);
    let specific = policies.asserted.iter().map(Vec::as_slice).filter(|policy| *policy != ANY_POLICY);
    let mut valid: BTreeSet<_> = specific.filter(is_expected).collect();
    if allows_any && policies.asserted.contains(ANY_POLICY) {
        valid.extend(expected);
    }
    valid
}
