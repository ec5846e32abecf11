//! The instructions and constants of a compiled Lua 5.1 function, read from `lua_dump`'s output.

use std::ffi::c_int;

const HEADER_LEN: usize = 12;
/// An operand from this value on names a constant instead of a register.
pub(crate) const FIRST_CONSTANT: usize = 256;
/// Jump distances are stored with this bias.
const JUMP_BIAS: isize = (1 << 17) - 1;

/// A function without its nested functions.
pub(crate) struct Prototype<'a> {
    pub(crate) parameter_count: usize,
    pub(crate) register_count: usize,
    code: &'a [[u8; 4]],
    /// `None` for those that are not strings.
    constants: Vec<Option<&'a [u8]>>,
}

impl<'a> Prototype<'a> {
    /// `None` if the dump is cut off before the end of the constants.
    pub(crate) fn read(dump: &'a [u8]) -> Option<Self> {
        let mut dump = Reader(dump.get(HEADER_LEN..)?);
        let (_source_name, _lines) = (dump.string()?, dump.bytes(2 * size_of::<c_int>())?);
        let [_upvalues, parameters, _is_vararg, registers] = dump.array()?;
        let code_len = dump.count()?;
        let code = dump.bytes(4 * code_len)?.as_chunks().0;
        let constants = (0..dump.count()?).map(|_| dump.constant()).collect::<Option<_>>()?;
        Some(Self {
            parameter_count: parameters.into(),
            register_count: registers.into(),
            code,
            constants,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.code.len()
    }

    pub(crate) fn instruction(&self, at: usize) -> Instruction {
        Instruction(u32::from_ne_bytes(self.code[at]))
    }

    /// The constant with this index, if it is a string.
    pub(crate) fn string(&self, index: usize) -> Option<&'a [u8]> {
        self.constants[index]
    }
}

/// `B:9 │ C:9 │ A:8 │ opcode:6`, where B and C may form one operand.
#[derive(Clone, Copy)]
pub(crate) struct Instruction(u32);

/// The opcodes of `lopcodes.h`, with those that treat their operands alike as one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opcode {
    Move,
    LoadConstant,
    LoadBoolean,
    LoadNil,
    GetGlobal,
    GetTable,
    SetTable,
    NewTable,
    Method,
    Arithmetic,
    Unary,
    Length,
    Concatenate,
    Jump,
    Compare,
    Test,
    TestSet,
    Call,
    Return,
    ForLoop,
    ForPrepare,
    IteratorLoop,
    SetList,
    /// Upvalues, closures, varargs, and assignments to globals.
    Other,
}

impl Instruction {
    pub(crate) fn opcode(self) -> Opcode {
        match self.0 & 0x3f {
            0 => Opcode::Move,
            1 => Opcode::LoadConstant,
            2 => Opcode::LoadBoolean,
            3 => Opcode::LoadNil,
            5 => Opcode::GetGlobal,
            6 => Opcode::GetTable,
            9 => Opcode::SetTable,
            10 => Opcode::NewTable,
            11 => Opcode::Method,
            12..=17 => Opcode::Arithmetic,
            18 | 19 => Opcode::Unary,
            20 => Opcode::Length,
            21 => Opcode::Concatenate,
            22 => Opcode::Jump,
            23..=25 => Opcode::Compare,
            26 => Opcode::Test,
            27 => Opcode::TestSet,
            28 | 29 => Opcode::Call,
            30 => Opcode::Return,
            31 => Opcode::ForLoop,
            32 => Opcode::ForPrepare,
            33 => Opcode::IteratorLoop,
            34 => Opcode::SetList,
            _ => Opcode::Other,
        }
    }

    /// A, B and C.
    pub(crate) fn operands(self) -> [usize; 3] {
        [self.0 >> 6 & 0xff, self.0 >> 23, self.0 >> 14 & 0x1ff].map(|bits| bits as usize)
    }

    /// B and C as the index of a constant.
    pub(crate) fn constant(self) -> usize {
        (self.0 >> 14) as usize
    }

    /// The target of this jump, if the instruction after it is at `next`.
    pub(crate) fn target(self, next: usize) -> usize {
        next.wrapping_add_signed(self.constant() as isize - JUMP_BIAS)
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    fn count(&mut self) -> Option<usize> {
        c_int::from_ne_bytes(self.array()?).try_into().ok()
    }

    /// A string without its terminating zero.
    fn string(&mut self) -> Option<&'a [u8]> {
        let len = usize::from_ne_bytes(self.array()?);
        Some(&self.bytes(len)?[..len.saturating_sub(1)])
    }

    fn constant(&mut self) -> Option<Option<&'a [u8]>> {
        let [tag] = self.array()?;
        match c_int::from(tag) {
            mlua_sys::LUA_TSTRING => self.string().map(Some),
            mlua_sys::LUA_TNUMBER => self.bytes(size_of::<f64>()).map(|_| None),
            mlua_sys::LUA_TBOOLEAN => self.bytes(1).map(|_| None),
            _ => Some(None),
        }
    }
}
