//! Changes the values that a path has selected.

use std::collections::BTreeMap;

use super::Value;

/// The selected values of a document, without a borrow of it.
///
/// They are known by their addresses, so the document must neither move nor change before they are
/// used. Results do not depend on the addresses: the document is walked in its own order.
pub(crate) struct Targets {
    /// Each address with its position in the selection, sorted.
    addresses: Vec<(usize, usize)>,
}

fn address(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

impl Targets {
    pub(crate) fn new(selected: &[&Value]) -> Self {
        let mut addresses: Vec<_> = selected.iter().copied().map(address).zip(0..).collect();
        addresses.sort_unstable();
        Targets { addresses }
    }

    pub(crate) fn len(&self) -> usize {
        self.addresses.len()
    }

    /// Calls `change` with each target and its position in the selection. Inner values come first,
    /// since a change of the outer one may move or drop them.
    pub(crate) fn change<E>(
        &self,
        value: &mut Value,
        change: &mut impl FnMut(usize, &mut Value) -> Result<(), E>,
    ) -> Result<(), E> {
        for child in children_mut(value) {
            self.change(child, change)?;
        }
        for position in self.positions(address(value)) {
            change(position, value)?;
        }
        Ok(())
    }

    /// Removes the targets below `value`, and counts those that were not inside another.
    pub(crate) fn remove(&self, value: &mut Value) -> usize {
        let mut removed = 0;
        let mut is_kept = Vec::new();
        for child in children_mut(value) {
            let is_target = self.positions(address(child)).next().is_some();
            removed += if is_target { 1 } else { self.remove(child) };
            is_kept.push(!is_target);
        }
        let mut is_kept = is_kept.into_iter();
        match value {
            Value::Array(elements) => elements.retain(|_| is_kept.next() == Some(true)),
            Value::Object(members) => members.retain(|_| is_kept.next() == Some(true)),
            _ => {}
        }
        removed
    }

    fn positions(&self, address: usize) -> impl Iterator<Item = usize> {
        let first = self.addresses.partition_point(|(at, _)| *at < address);
        self.addresses[first..]
            .iter()
            .map_while(move |(at, position)| (*at == address).then_some(*position))
    }
}

fn children_mut(value: &mut Value) -> impl Iterator<Item = &mut Value> {
    let (elements, members): (&mut [Value], &mut [(String, Value)]) = match value {
        Value::Array(elements) => (elements, &mut []),
        Value::Object(members) => (&mut [], members),
        _ => (&mut [], &mut []),
    };
    let members = members.iter_mut().map(|(_, value)| value);
    elements.iter_mut().chain(members)
}

/// Applies a merge patch, as RFC 7396 defines it.
pub(crate) fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        *target = patch.clone();
        return;
    };
    let mut members = match std::mem::replace(target, Value::Null) {
        Value::Object(members) => members,
        _ => Vec::new(),
    };
    let mut unused: BTreeMap<&str, &Value> = changes
        .iter()
        .map(|(name, change)| (name.as_str(), change))
        .collect();
    members.retain_mut(|(name, value)| match unused.remove(name.as_str()) {
        Some(Value::Null) => false,
        Some(change) => {
            merge(value, change);
            true
        }
        None => true,
    });
    for (name, change) in changes {
        if *change != Value::Null && unused.contains_key(name.as_str()) {
            let mut value = Value::Null;
            merge(&mut value, change);
            members.push((name.clone(), value));
        }
    }
    *target = Value::Object(members);
}
