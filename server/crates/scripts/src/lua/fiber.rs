//! Runs Lua code on its own native stack.
//!
//! Lua 5.1 cannot yield across `pcall`, iterators, metamethods or callbacks from C functions. A
//! fiber switches the native stack instead, which is invisible to Lua, so a script can be suspended
//! anywhere.

use std::ptr;
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};

use super::runtime::FiberResources;
use super::{Context, Event, Result, Runtime, Stack, native};

/// A task with its own Lua thread and native stack. Dropping it cancels the task.
pub(crate) struct Fiber {
    /// `None` only during `drop`.
    coroutine: Option<Coroutine<(), Event, bool, DefaultStack>>,
    context: Rc<Context>,
    runtime: Rc<Runtime>,
    /// Whether the memory limit was being enforced, that is, Lua code was running, at suspension.
    enforces_limit: bool,
}

/// The result of resuming a fiber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Suspended(Event),
    /// Its results are on its stack.
    Returned,
    /// The error value is on top of its stack.
    Failed,
}

impl Fiber {
    /// Creates a fiber that will run `body`. Values pushed before the first resume are on its
    /// stack.
    pub(crate) fn new(
        runtime: &Rc<Runtime>,
        body: impl FnOnce(&mut Stack<'_>) -> Result<()> + 'static,
    ) -> Result<Self> {
        let FiberResources { native_stack, context } = runtime.acquire()?;
        let borrowed = (Rc::as_ptr(runtime), Rc::as_ptr(&context));
        let coroutine = Coroutine::with_stack(native_stack, move |yielder, ()| {
            // SAFETY: the fiber keeps both alive until this coroutine has ended.
            let (runtime, context) = unsafe { (&*borrowed.0, &*borrowed.1) };
            let mut lua = Stack::new(context.thread, runtime, context);
            native::set_hook(&lua);
            context.yielder.set(yielder);
            let result = body(&mut lua);
            context.yielder.set(ptr::null());
            result.map_err(|error| lua.push_error(error)).is_ok()
        });
        let runtime = runtime.clone();
        Ok(Self { coroutine: Some(coroutine), context, runtime, enforces_limit: false })
    }

    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    /// The stack of a fiber that has not started, or has ended.
    pub(crate) fn stack(&mut self) -> Stack<'_> {
        assert!(!self.is_suspended(), "the stack belongs to the call in progress");
        self.runtime.current.set(Rc::as_ptr(&self.context));
        Stack::new(self.context.thread, &self.runtime, &self.context)
    }

    pub(crate) fn resume(&mut self) -> Progress {
        let coroutine = self.coroutine.as_mut().expect("the fiber has not been dropped");
        self.runtime.current.set(Rc::as_ptr(&self.context));
        self.runtime.heap.enforce(self.enforces_limit);
        let result = coroutine.resume(());
        self.enforces_limit = self.runtime.heap.enforce(false);
        match result {
            CoroutineResult::Yield(event) => Progress::Suspended(event),
            CoroutineResult::Return(true) => Progress::Returned,
            CoroutineResult::Return(false) => Progress::Failed,
        }
    }

    /// Runs a task that calls no commands, for at most `slices` time slices.
    pub(crate) fn finish_within(&mut self, slices: usize) -> Progress {
        let unfinished = Progress::Suspended(Event::Yield);
        (0..slices).map(|_| self.resume()).find(|it| *it != unfinished).unwrap_or(unfinished)
    }

    fn is_suspended(&self) -> bool {
        self.coroutine.as_ref().is_some_and(|it| it.started() && !it.done())
    }
}

impl Drop for Fiber {
    fn drop(&mut self) {
        // Lua's C frames cannot be unwound, and neither can a release build, so make the script
        // exit through an uncatchable error.
        if self.is_suspended() {
            self.context.cancel();
            let progress = self.resume();
            assert!(
                !matches!(progress, Progress::Suspended(_)),
                "a cancelled fiber never suspends"
            );
        }
        let mut coroutine = self.coroutine.take().expect("a fiber is dropped only once");
        // Drops the body if it has never started.
        coroutine.force_unwind();
        let native_stack = coroutine.into_stack();
        self.runtime.release(FiberResources { native_stack, context: self.context.clone() });
    }
}
