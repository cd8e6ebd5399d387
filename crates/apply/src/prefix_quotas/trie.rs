//! A radix trie over the rules' prefixes, which finds the rule for a key in a few steps.
//!
//! A node stores only the position of the byte on which it branches. A search does not compare the bytes in between, so
//! its result is a candidate that the caller must verify.

use std::ops::Range;

#[derive(Default)]
pub(super) struct Trie {
    nodes: Vec<Node>,
    /// The byte that leads to each node from its parent.
    labels: Vec<u8>,
}

struct Node {
    /// The positions of the prefixes below this node.
    prefixes: Range<usize>,
    /// The number of bytes that those prefixes share.
    depth: usize,
    children: Range<usize>,
}

impl Trie {
    /// Builds the trie of distinct, sorted prefixes.
    pub(super) fn new(prefixes: &[&[u8]]) -> Self {
        let mut trie = Self::default();
        if !prefixes.is_empty() {
            trie.push(prefixes, 0..prefixes.len(), 0);
        }
        let mut parent = 0;
        while let Some(Node { prefixes: below, depth, .. }) = trie.nodes.get(parent) {
            let (mut start, depth, first_child) = (below.start, *depth, trie.nodes.len());
            for group in prefixes[below.clone()].chunk_by(|one, other| one.get(depth) == other.get(depth)) {
                // A prefix that ends at this node needs no child.
                if let Some(label) = group[0].get(depth) {
                    trie.push(prefixes, start..start + group.len(), *label);
                }
                start += group.len();
            }
            trie.nodes[parent].children = first_child..trie.nodes.len();
            parent += 1;
        }
        trie
    }

    fn push(&mut self, all: &[&[u8]], prefixes: Range<usize>, label: u8) {
        let (first, last) = (all[prefixes.start], all[prefixes.end - 1]);
        let depth = first.iter().zip(last).take_while(|(one, other)| one == other).count();
        self.nodes.push(Node { prefixes, depth, children: 0..0 });
        self.labels.push(label);
    }

    /// Returns the position of a prefix that starts with every stored prefix of `key`, or `None` if the trie is empty.
    pub(super) fn candidate(&self, key: &[u8]) -> Option<usize> {
        let mut node = self.nodes.first()?;
        while let Some(byte) = key.get(node.depth)
            && let Ok(child) = self.labels[node.children.clone()].binary_search(byte)
        {
            node = &self.nodes[node.children.start + child];
        }
        Some(node.prefixes.start)
    }
}
