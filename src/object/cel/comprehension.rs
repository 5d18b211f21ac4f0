//! Evaluation of CEL comprehensions (`all`, `exists`, `map`, `filter` and others) over lists and maps.

use super::budget::{EvalError, EvalResult, no_overload};
use super::eval::Evaluator;
use super::expr::{Comprehension, ComprehensionKind};
use super::functions;
use super::value::{Val, values_equal};

impl<'a> Evaluator<'a, '_> {
    /// Evaluates a comprehension, stopping as soon as the result is known.
    pub(super) fn comprehension(&mut self, inner: &'a Comprehension) -> EvalResult<'a> {
        let over = self.eval(&inner.over)?;
        let is_map = matches!(over, Val::Map(_));
        let entries = match &over {
            Val::List(list) => (0..).map(Val::Int).zip(list.iter()).collect(),
            Val::Map(map) => map.entries(),
            _ => return no_overload(),
        };
        self.budget.spend(entries.len() as u64)?;
        let mut state = Accumulator::default();
        for (key, value) in entries {
            self.charge_read(Some(&value))?;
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
        if inner.kind == ComprehensionKind::SortBy {
            return functions::sorted(self.budget, state.entries);
        }
        state.finish(inner.kind)
    }

    /// Processes one element. Returns the result if the remaining elements cannot change it.
    fn step(
        &mut self,
        inner: &'a Comprehension,
        key: Val<'a>,
        item: Val<'a>,
        state: &mut Accumulator<'a>,
    ) -> Result<Option<Val<'a>>, EvalError> {
        if let Some(filter) = &inner.filter
            && !self.eval_bool(filter)?
        {
            return Ok(None);
        }
        match inner.kind {
            ComprehensionKind::All | ComprehensionKind::Exists => {
                let decisive = inner.kind == ComprehensionKind::Exists;
                match self.eval_bool(&inner.body) {
                    Ok(holds) if holds == decisive => return Ok(Some(Val::Bool(decisive))),
                    Ok(_) => {}
                    Err(EvalError::Cost) => return Err(EvalError::Cost),
                    Err(error) => state.error = state.error.take().or(Some(error)),
                }
            }
            ComprehensionKind::ExistsOne => state.count += usize::from(self.eval_bool(&inner.body)?),
            ComprehensionKind::Filter => {
                if self.eval_bool(&inner.body)? {
                    state.items.push(item);
                }
            }
            ComprehensionKind::Map => {
                let value = self.eval(&inner.body)?;
                state.items.push(value);
            }
            ComprehensionKind::TransformMap => {
                let value = self.eval(&inner.body)?;
                self.insert(&mut state.entries, key, value)?;
            }
            ComprehensionKind::TransformMapEntry => {
                let Val::Map(map) = self.eval(&inner.body)? else { return no_overload() };
                map.entries().into_iter().try_for_each(|(key, value)| self.insert(&mut state.entries, key, value))?;
            }
            ComprehensionKind::SortBy => state.entries.push((self.eval(&inner.body)?, item)),
        }
        Ok(None)
    }

    /// Inserts an entry into a map under construction. Rejects duplicate keys and unsupported key types.
    pub(super) fn insert(
        &mut self,
        map: &mut Vec<(Val<'a>, Val<'a>)>,
        key: Val<'a>,
        value: Val<'a>,
    ) -> Result<(), EvalError> {
        self.budget.spend(map.len() as u64)?;
        if !matches!(key, Val::Text(_) | Val::Int(_) | Val::Uint(_) | Val::Bool(_)) {
            return Err(EvalError::Error(format!("unsupported key type: {}", key.type_name())));
        }
        if map.iter().any(|(known, _)| values_equal(known, &key)) {
            return Err(EvalError::Error(format!("insert failed: key {} already exists", functions::display(&key))));
        }
        map.push((key, value));
        Ok(())
    }
}

/// The intermediate state of a comprehension.
#[derive(Default)]
struct Accumulator<'a> {
    error: Option<EvalError>,
    count: usize,
    items: Vec<Val<'a>>,
    entries: Vec<(Val<'a>, Val<'a>)>,
}

impl<'a> Accumulator<'a> {
    fn finish(self, kind: ComprehensionKind) -> EvalResult<'a> {
        if let Some(error) = self.error {
            return Err(error);
        }
        Ok(match kind {
            ComprehensionKind::All => Val::Bool(true),
            ComprehensionKind::Exists => Val::Bool(false),
            ComprehensionKind::ExistsOne => Val::Bool(self.count == 1),
            ComprehensionKind::Map | ComprehensionKind::Filter | ComprehensionKind::SortBy => Val::list(self.items),
            ComprehensionKind::TransformMap | ComprehensionKind::TransformMapEntry => Val::map(self.entries),
        })
    }
}
