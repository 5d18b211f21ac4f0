//! Evaluation of CEL comprehensions (`all`, `exists`, `map`, `filter` and others) over lists and maps.

use super::budget::{Answer, Fault, no_overload};
use super::expr::{Loop, Sort};
use super::functions;
use super::run::Run;
use super::value::{Val, same};

impl<'a> Run<'a, '_> {
    /// Evaluates a comprehension, stopping as soon as the result is known.
    pub(super) fn each(&mut self, inner: &'a Loop) -> Answer<'a> {
        let over = self.value(&inner.over)?;
        let is_map = matches!(over, Val::Map(_));
        let entries = match &over {
            Val::List(list) => (0..).map(Val::Int).zip(list.iter()).collect(),
            Val::Map(map) => map.entries(),
            _ => return no_overload(),
        };
        self.budget.spend(entries.len() as u64)?;
        let mut state = Gathered::default();
        for (key, value) in entries {
            self.pay(Some(&value))?;
            let depth = self.names.len();
            let one = if is_map { key.clone() } else { value.clone() };
            match &*inner.names {
                [name] => self.names.push((name, one.clone())),
                [first, second] => self.names.extend([(&**first, key.clone()), (&**second, value)]),
                _ => {}
            }
            let done = self.step(inner, key, one, &mut state);
            self.names.truncate(depth);
            if let Some(answer) = done? {
                return Ok(answer);
            }
        }
        state.end(inner.sort)
    }

    /// Processes one element. Returns the result if the remaining elements cannot change it.
    fn step(
        &mut self,
        inner: &'a Loop,
        key: Val<'a>,
        item: Val<'a>,
        state: &mut Gathered<'a>,
    ) -> Result<Option<Val<'a>>, Fault> {
        if let Some(filter) = &inner.filter
            && !self.truth(filter)?
        {
            return Ok(None);
        }
        match inner.sort {
            Sort::All | Sort::Exists => {
                let decisive = inner.sort == Sort::Exists;
                match self.truth(&inner.body) {
                    Ok(holds) if holds == decisive => return Ok(Some(Val::Bool(decisive))),
                    Ok(_) => {}
                    Err(Fault::Cost) => return Err(Fault::Cost),
                    Err(error) => state.fault = state.fault.take().or(Some(error)),
                }
            }
            Sort::ExistsOne => state.count += usize::from(self.truth(&inner.body)?),
            Sort::Filter => {
                if self.truth(&inner.body)? {
                    state.items.push(item);
                }
            }
            Sort::Map => {
                let value = self.value(&inner.body)?;
                state.items.push(value);
            }
            Sort::MapOfKeys => {
                let value = self.value(&inner.body)?;
                self.insert(&mut state.entries, key, value)?;
            }
        }
        Ok(None)
    }

    /// Inserts an entry into a map under construction. Rejects duplicate keys and unsupported key types.
    pub(super) fn insert(
        &mut self,
        map: &mut Vec<(Val<'a>, Val<'a>)>,
        key: Val<'a>,
        value: Val<'a>,
    ) -> Result<(), Fault> {
        self.budget.spend(map.len() as u64)?;
        if !matches!(key, Val::Text(_) | Val::Int(_) | Val::Uint(_) | Val::Bool(_)) {
            return Err(Fault::Error(format!("unsupported key type: {}", key.type_name())));
        }
        if map.iter().any(|(known, _)| same(known, &key)) {
            return Err(Fault::Error(format!("insert failed: key {} already exists", functions::shown(&key))));
        }
        map.push((key, value));
        Ok(())
    }
}

/// The intermediate state of a comprehension.
#[derive(Default)]
struct Gathered<'a> {
    fault: Option<Fault>,
    count: usize,
    items: Vec<Val<'a>>,
    entries: Vec<(Val<'a>, Val<'a>)>,
}

impl<'a> Gathered<'a> {
    fn end(self, sort: Sort) -> Answer<'a> {
        if let Some(fault) = self.fault {
            return Err(fault);
        }
        Ok(match sort {
            Sort::All => Val::Bool(true),
            Sort::Exists => Val::Bool(false),
            Sort::ExistsOne => Val::Bool(self.count == 1),
            Sort::Map | Sort::Filter => Val::list(self.items),
            Sort::MapOfKeys => Val::map(self.entries),
        })
    }
}
