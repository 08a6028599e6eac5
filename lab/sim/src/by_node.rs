//! A map from node ids to values, stored as a vector. Each simulated message looks into several such maps, and an index
//! is faster than the search of a tree.

use std::ops::Index;

use quorate_ring::NodeId;

/// A map whose keys are small numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ByNode<T>(Vec<Option<(NodeId, T)>>);

impl<T> ByNode<T> {
    pub(crate) fn get(&self, node: &NodeId) -> Option<&T> {
        Some(&self.0.get(node.0 as usize)?.as_ref()?.1)
    }

    pub(crate) fn value_mut(&mut self, node: &NodeId) -> Option<&mut T> {
        Some(&mut self.0.get_mut(node.0 as usize)?.as_mut()?.1)
    }

    pub(crate) fn insert(&mut self, node: NodeId, value: T) {
        self.0.resize_with(self.0.len().max(node.0 as usize + 1), || None);
        self.0[node.0 as usize] = Some((node, value));
    }

    pub(crate) fn remove(&mut self, node: &NodeId) -> Option<T> {
        Some(self.0.get_mut(node.0 as usize)?.take()?.1)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &NodeId> {
        self.0.iter().flatten().map(|(node, _)| node)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flatten().map(|(_, value)| value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&NodeId, &mut T)> {
        self.0.iter_mut().flatten().map(|(node, value)| (&*node, value))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.iter_mut().map(|(_, value)| value)
    }
}

impl<T> Default for ByNode<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Index<&NodeId> for ByNode<T> {
    type Output = T;

    fn index(&self, node: &NodeId) -> &T {
        self.get(node).expect("nodes stay")
    }
}

impl<T> FromIterator<(NodeId, T)> for ByNode<T> {
    fn from_iter<I: IntoIterator<Item = (NodeId, T)>>(entries: I) -> Self {
        let mut map = Self::default();
        entries.into_iter().for_each(|(node, value)| map.insert(node, value));
        map
    }
}
