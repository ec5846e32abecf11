//! A [`Keyspace`] behind dynamic dispatch, at the cost of an allocation for each call.

use std::pin::Pin;

use super::{Failure, Keyspace, Operation, Output};
use crate::ExecContext;

pub(super) struct AnyKeyspace<'a>(pub(super) &'a mut dyn DynKeyspace);

pub(super) type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + 'a>>;

/// The required methods of [`Keyspace`], in a form that `dyn` allows.
pub(super) trait DynKeyspace {
    fn dyn_context(&self) -> ExecContext;

    fn dyn_db(&self) -> u8;

    fn dyn_collection_seed(&self) -> u64;

    fn dyn_is_remote(&self, key: &[u8]) -> bool;

    fn dyn_apply<'a, 'o: 'a>(
        &'a mut self,
        operations: &'a mut dyn Iterator<Item = Operation<'o>>,
        receive: &'a mut dyn FnMut(Output) -> Result<(), Failure>,
    ) -> Pending<'a, ()>;
}

impl<K: Keyspace> DynKeyspace for K {
    fn dyn_context(&self) -> ExecContext {
        self.context()
    }

    fn dyn_db(&self) -> u8 {
        self.db()
    }

    fn dyn_collection_seed(&self) -> u64 {
        self.collection_seed()
    }

    fn dyn_is_remote(&self, key: &[u8]) -> bool {
        self.is_remote(key)
    }

    fn dyn_apply<'a, 'o: 'a>(
        &'a mut self,
        operations: &'a mut dyn Iterator<Item = Operation<'o>>,
        receive: &'a mut dyn FnMut(Output) -> Result<(), Failure>,
    ) -> Pending<'a, ()> {
        Box::pin(self.apply(operations, receive))
    }
}

impl Keyspace for AnyKeyspace<'_> {
    fn context(&self) -> ExecContext {
        self.0.dyn_context()
    }

    fn db(&self) -> u8 {
        self.0.dyn_db()
    }

    fn collection_seed(&self) -> u64 {
        self.0.dyn_collection_seed()
    }

    fn is_remote(&self, key: &[u8]) -> bool {
        self.0.dyn_is_remote(key)
    }

    async fn apply<'a>(
        &mut self,
        mut operations: impl Iterator<Item = Operation<'a>>,
        mut receive: impl FnMut(Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.0.dyn_apply(&mut operations, &mut receive).await
    }
}
