//! Hash index of a vector, by separate chaining. It cannot be iterated, so nothing can depend on the order of hashes.

/// The end of a chain.
const END: u32 = u32::MAX;

/// A hash index over a vector. The owner calls `push` and `swap_remove` here whenever it calls them on the vector.
#[derive(Debug, Default)]
pub(super) struct Chains {
    /// The first element of each chain. Their number is a power of two, or zero.
    heads: Vec<u32>,
    links: Vec<Link>,
}

#[derive(Clone, Copy, Debug)]
struct Link {
    hash: u32,
    next: u32,
}

impl Chains {
    /// The indexes of the elements with this hash.
    pub(super) fn with_hash(&self, hash: u32) -> impl Iterator<Item = usize> {
        let element = |at: u32| (at != END).then_some(at as usize);
        let first = self.heads.get(self.chain(hash)).copied().and_then(element);
        std::iter::successors(first, move |at| element(self.links[*at].next))
            .filter(move |at| self.links[*at].hash == hash)
    }

    pub(super) fn push(&mut self, hash: u32) {
        if self.links.len() == self.heads.len() {
            self.heads = vec![END; (2 * self.heads.len()).max(4)];
            (0..self.links.len()).for_each(|at| self.link(at));
        }
        self.links.push(Link { hash, next: END });
        self.link(self.links.len() - 1);
    }

    pub(super) fn swap_remove(&mut self, at: usize) {
        let last = self.links.len() - 1;
        *self.pointer_to(at) = self.links[at].next;
        if at != last {
            *self.pointer_to(last) = at as u32;
        }
        self.links.swap_remove(at);
    }

    fn chain(&self, hash: u32) -> usize {
        hash as usize & self.heads.len().saturating_sub(1)
    }

    fn link(&mut self, at: usize) {
        let chain = self.chain(self.links[at].hash);
        self.links[at].next = std::mem::replace(&mut self.heads[chain], at as u32);
    }

    fn pointer_to(&mut self, at: usize) -> &mut u32 {
        let chain = self.chain(self.links[at].hash);
        let mut before = self.heads[chain] as usize;
        if before == at {
            return &mut self.heads[chain];
        }
        while self.links[before].next as usize != at {
            before = self.links[before].next as usize;
        }
        &mut self.links[before].next
    }
}
