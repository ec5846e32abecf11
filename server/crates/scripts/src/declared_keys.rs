//! Proves that a script accesses no keys but those in `KEYS`.
//!
//! Such a script needs no further locks, so it never restarts and a pipeline need not wait for it.
//! Locks, rate limiters and counters are usually of this kind.
//!
//! The proof is a data-flow analysis of the bytecode. It follows `KEYS`, `redis` and `redis.call`
//! through the registers, and fails if one of them may escape, for example into a table or a closure.
//! So it sees every call, which must name its command and take its keys from `KEYS`.

use velodrome_protocol::command::{FindKeys, KeySpec, find};

use crate::bytecode::{FIRST_CONSTANT, Opcode, Prototype};
use crate::lua::Stack;

/// Longer functions are not analysed.
const DUMP_LEN_MAX: usize = 8 << 10;
/// The instructions that the analysis may visit. Loops make it visit some several times.
const STEPS_MAX: usize = 8192;
/// The globals through which a script can reach neither `redis` nor other globals.
const HARMLESS_GLOBALS: &str = "assert bit cjson cmsgpack error ipairs math next pairs pcall select \
                                string struct table tonumber tostring type unpack";

/// Whether the function on top of the stack is proven to access only its declared keys. Its
/// parameters are the keys, the arguments and, if it has a third, the table `redis`.
pub(crate) fn uses_only_declared_keys(lua: &Stack<'_>) -> bool {
    Prototype::read(&lua.dump(DUMP_LEN_MAX)).and_then(|function| prove(&function)).is_some()
}

/// What a register may hold.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Value<'a> {
    /// Anything but the last three.
    Data,
    String(&'a [u8]),
    /// An element of `KEYS`, or nil.
    Key,
    /// It depends on the path, and may be one of the following.
    Mixed,
    Keys,
    Redis,
    /// `redis.call` or `redis.pcall`.
    Call,
}

impl Value<'_> {
    fn is_data(self) -> bool {
        matches!(self, Self::Data | Self::String(_) | Self::Key)
    }

    /// The value where two paths meet.
    fn join(self, other: Self) -> Self {
        match self == other {
            true => self,
            false if self.is_data() && other.is_data() => Self::Data,
            false => Self::Mixed,
        }
    }
}

/// The registers before an instruction.
#[derive(Clone, PartialEq, Eq)]
struct Frame<'a>(Vec<Value<'a>>);

/// Visits all paths until the frames no longer change. `None` if the proof fails.
fn prove(function: &Prototype<'_>) -> Option<()> {
    let mut first = vec![Value::Data; function.register_count];
    let parameters = [Value::Keys, Value::Data, Value::Redis].into_iter();
    first.iter_mut().zip(parameters).take(function.parameter_count).for_each(|(to, it)| *to = it);
    let mut frames = vec![None; function.len()];
    let mut pending = vec![(0, Frame(first))];
    for _ in 0..STEPS_MAX {
        let Some((at, mut frame)) = pending.pop() else { return Some(()) };
        if let Some(Frame(known)) = frames.get(at)? {
            frame.0.iter_mut().zip(known).for_each(|(value, known)| *value = value.join(*known));
            if frame.0 == *known {
                continue;
            }
        }
        frames[at] = Some(frame.clone());
        let successors = frame.execute(function, at)?;
        pending.extend(successors.into_iter().flatten().map(|next| (next, frame.clone())));
    }
    None
}

impl<'a> Frame<'a> {
    /// Applies an instruction, and returns those that may follow it.
    fn execute(&mut self, function: &Prototype<'a>, at: usize) -> Option<[Option<usize>; 2]> {
        let (instruction, next) = (function.instruction(at), at + 1);
        let [a, b, c] = instruction.operands();
        let constant = |index| function.string(index).map_or(Value::Data, Value::String);
        let operand =
            |bits: usize| bits.checked_sub(FIRST_CONSTANT).map_or_else(|| self.0[bits], constant);
        let data = |values: &[Value<'_>]| values.iter().all(|it| it.is_data()).then_some(());
        // A list without a length ends with all results of the call before.
        let open_end = || function.instruction(at - 1).operands()[0];
        let may_skip = [Some(next), Some(next + 1)];
        match instruction.opcode() {
            Opcode::Move => self.0[a] = self.0[b],
            Opcode::LoadConstant => self.0[a] = constant(instruction.constant()),
            Opcode::LoadBoolean => {
                self.0[a] = Value::Data;
                return Some([Some(next + usize::from(c > 0)), None]);
            }
            Opcode::LoadNil => self.0[a..=b].fill(Value::Data),
            Opcode::NewTable => self.0[a] = Value::Data,
            Opcode::GetGlobal => self.0[a] = global(function.string(instruction.constant())?)?,
            Opcode::GetTable => self.0[a] = element(self.0[b], operand(c))?,
            Opcode::SetTable => data(&[self.0[a], operand(b), operand(c)])?,
            Opcode::SetList if c == 0 => return None,
            Opcode::SetList => data(&self.0[a..if b == 0 { open_end() } else { a + b + 1 }])?,
            Opcode::Length if self.0[b] == Value::Keys => self.0[a] = Value::Data,
            Opcode::Unary | Opcode::Length => self.0[a] = data(&[self.0[b]]).and(DATA)?,
            Opcode::Arithmetic => self.0[a] = data(&[operand(b), operand(c)]).and(DATA)?,
            Opcode::Concatenate => {
                data(&self.0[b..=c])?;
                // Lua concatenates in place.
                self.0[b..=c].fill(Value::Data);
                self.0[a] = Value::Data;
            }
            Opcode::Method => {
                data(&[self.0[b], operand(c)])?;
                self.0[a..=a + 1].fill(Value::Data);
            }
            Opcode::Call => {
                let arguments = &self.0[a + 1..if b == 0 { open_end() } else { a + b }];
                data(arguments)?;
                match self.0[a] {
                    Value::Call => takes_declared_keys(arguments, b == 0).then_some(())?,
                    callee => data(&[callee])?,
                }
                self.0[a..].fill(Value::Data);
            }
            Opcode::Compare => return data(&[operand(b), operand(c)]).and(Some(may_skip)),
            Opcode::Test => return Some(may_skip),
            Opcode::TestSet => {
                self.0[a] = data(&[self.0[b]]).and(Some(self.0[a].join(self.0[b])))?;
                return Some(may_skip);
            }
            Opcode::Jump => return Some([Some(instruction.target(next)), None]),
            Opcode::ForPrepare | Opcode::ForLoop => {
                data(&self.0[a..a + 3])?;
                self.0[a..].fill(Value::Data);
                return Some([Some(instruction.target(next)), Some(next)]);
            }
            Opcode::IteratorLoop => {
                data(&self.0[a..a + 3])?;
                self.0[a + 2..].fill(Value::Data);
                return Some(may_skip);
            }
            Opcode::Return => return Some([None, None]),
            Opcode::Other => return None,
        }
        Some([Some(next), None])
    }
}

const DATA: Option<Value<'static>> = Some(Value::Data);

fn global<'a>(name: &[u8]) -> Option<Value<'a>> {
    match name {
        b"redis" | b"server" => Some(Value::Redis),
        _ => HARMLESS_GLOBALS.split(' ').any(|it| it.as_bytes() == name).then_some(Value::Data),
    }
}

fn element<'a>(table: Value<'_>, key: Value<'_>) -> Option<Value<'a>> {
    match (table, key) {
        (Value::Redis, Value::String(b"call" | b"pcall")) => Some(Value::Call),
        (Value::Redis, Value::String(_)) => Some(Value::Data),
        (Value::Keys, _) => key.is_data().then_some(Value::Key),
        _ => (table.is_data() && key.is_data()).then_some(Value::Data),
    }
}

/// Whether these arguments of `redis.call` are a command on declared keys. If the list `is_open`,
/// unknown ones may follow.
fn takes_declared_keys(arguments: &[Value<'_>], is_open: bool) -> bool {
    let [Value::String(name), ..] = arguments else { return false };
    let Some(spec) = find(name) else { return false };
    let is_key = |at: usize| arguments.get(at) == Some(&Value::Key);
    let is_declared = |keys: &KeySpec| match keys.find {
        FindKeys::One => is_key(keys.begin),
        FindKeys::Two => is_key(keys.begin) && is_key(keys.begin + 1),
        FindKeys::ToEnd { step } => {
            !is_open && (keys.begin..arguments.len()).step_by(step).all(is_key)
        }
        _ => false,
    };
    // A key may have another slot in another database.
    spec.name == "time"
        || !matches!(spec.name, "move" | "copy")
            && spec.touches_keys()
            && !spec.keys.is_empty()
            && spec.keys.iter().all(is_declared)
}
