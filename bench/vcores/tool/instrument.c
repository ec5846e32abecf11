#include "instrument.h"

#include "cache.h"
#include "options.h"
#include "scheduler.h"
#include "syscalls.h"
#include "threads.h"

#define PAUSE_PS (25 * NS)
// Valgrind repeats `rep movsb` and `rep stosb` for each byte, whereas a CPU moves this many in an instruction's time.
enum { REP_BYTES_PER_INSTRUCTION = 8 };
enum { TEMPORARIES_MAX = 1 << 16 };

// The instrumented copy of a block, while it is being built.
typedef struct {
    IRSB *out;
    const VexGuestLayout *layout;
    // The instruction to which the statements belong.
    u64 ip;
    // The time of the instructions for which no statement advances the clock yet.
    u64 uncharged_ps;
} Block;

// A jump to this address switches threads: its block is replaced by a call of the scheduler. It lies inside the
// program's first instruction, where no jump of the program leads.
static u64 switch_address;
// Which temporaries of the block are the stack pointer plus an offset. Accesses to the stack are not modelled.
static Bool is_stack_temporary[TEMPORARIES_MAX];

static IRExpr *constant(u64 value) {
    return IRExpr_Const(IRConst_U64(value));
}

// Operands in the IR are constants or temporaries, so each partial result gets a temporary.
static IRExpr *evaluate(Block *block, IRType type, IRExpr *expression) {
    IRTemp temporary = newIRTemp(block->out->tyenv, type);
    addStmtToIRSB(block->out, IRStmt_WrTmp(temporary, expression));
    return IRExpr_RdTmp(temporary);
}

static IRExpr *read_variable(Block *block, const u64 *variable) {
    return evaluate(block, Ity_I64, IRExpr_Load(Iend_LE, Ity_I64, constant((u64)variable)));
}

static void write_variable(Block *block, u64 *variable, IRExpr *value) {
    addStmtToIRSB(block->out, IRStmt_Store(Iend_LE, constant((u64)variable), value));
}

// Declares that the function may change the clock, so that Valgrind moves no read of it across the call.
static void add_call(Block *block, IRDirty *call) {
    call->mFx = Ifx_Modify;
    call->mAddr = constant((u64)&now);
    call->mSize = sizeof now;
    addStmtToIRSB(block->out, IRStmt_Dirty(call));
}

// Calls a function that may read and change all registers, and returns its result.
static IRExpr *call_with_registers(Block *block, void *function, IRExpr **args) {
    IRTemp result = newIRTemp(block->out->tyenv, Ity_I64);
    IRDirty *call = unsafeIRDirty_1_N(result, 0, "vcores", function, args);
    call->nFxState = 1;
    VG_(memset)(call->fxState, 0, sizeof call->fxState);
    call->fxState[0].fx = Ifx_Modify;
    call->fxState[0].offset = REGISTERS_OFFSET;
    call->fxState[0].size = sizeof(Registers) - REGISTERS_OFFSET;
    add_call(block, call);
    return IRExpr_RdTmp(result);
}

static void switch_if(Block *block, IRExpr *condition) {
    IRExpr *guard = evaluate(block, Ity_I1, condition);
    addStmtToIRSB(block->out, IRStmt_Exit(guard, Ijk_Boring, IRConst_U64(switch_address), block->layout->offset_IP));
}

static void charge_instructions(Block *block) {
    if (!block->uncharged_ps) return;
    IRExpr *later = IRExpr_Binop(Iop_Add64, read_variable(block, &now), constant(block->uncharged_ps));
    write_variable(block, &now, evaluate(block, Ity_I64, later));
    block->uncharged_ps = 0;
}

static u64 instruction_ps(u64 ip) {
    enum { REP = 0xf3, MOVSB = 0xa4, STOSB = 0xaa };
    const UChar *code = (UChar *)ip;
    Bool repeats_for_each_byte = code[0] == REP && (code[1] == MOVSB || code[1] == STOSB);
    return options.instr_ps / (repeats_for_each_byte ? REP_BYTES_PER_INSTRUCTION : 1);
}

static Bool is_on_stack(const Block *block, const IRExpr *address) {
    switch (address->tag) {
    case Iex_Get:
        return address->Iex.Get.offset == block->layout->offset_SP;
    case Iex_Binop: {
        IROp operation = address->Iex.Binop.op;
        return (operation == Iop_Add64 || operation == Iop_Sub64) && is_on_stack(block, address->Iex.Binop.arg1);
    }
    case Iex_RdTmp:
        return is_stack_temporary[address->Iex.RdTmp.tmp];
    default:
        return False;
    }
}

static void model_access(Block *block, void (*model)(u64 address, u64 ip), IRExpr *address) {
    if (is_on_stack(block, address)) return;
    add_call(block, unsafeIRDirty_0_N(0, "vcores", model, mkIRExprVec_2(address, constant(block->ip))));
}

static void add_statement(Block *block, IRStmt *statement) {
    switch (statement->tag) {
    case Ist_IMark:
        block->ip = statement->Ist.IMark.addr;
        block->uncharged_ps += instruction_ps(block->ip);
        break;
    case Ist_Exit:
        charge_instructions(block);
        break;
    case Ist_WrTmp: {
        IRExpr *value = statement->Ist.WrTmp.data;
        is_stack_temporary[statement->Ist.WrTmp.tmp] = is_on_stack(block, value);
        // Loads from a fixed address are not modelled: nearly all are of constants.
        if (value->tag == Iex_Load && value->Iex.Load.addr->tag == Iex_RdTmp) {
            model_access(block, cache_load, value->Iex.Load.addr);
        }
        break;
    }
    case Ist_Store:
        model_access(block, cache_store, statement->Ist.Store.addr);
        break;
    case Ist_CAS:
        model_access(block, cache_atomic, statement->Ist.CAS.details->addr);
        break;
    default:
        break;
    }
    addStmtToIRSB(block->out, statement);
}

static void on_pause(void) {
    charge(&counters->spin_ps, PAUSE_PS);
}

static void end_block(Block *block) {
    IRSB *out = block->out;
    charge_instructions(block);
    if (out->jumpkind == Ijk_Yield) {
        add_call(block, unsafeIRDirty_0_N(0, "vcores", on_pause, mkIRExprVec_0()));
        out->jumpkind = Ijk_Boring;
    } else if (out->jumpkind == Ijk_Sys_syscall) {
        IRExpr *is_emulated = call_with_registers(block, on_syscall, mkIRExprVec_2(IRExpr_GSPTR(), out->next));
        switch_if(block, IRExpr_Binop(Iop_CmpNE64, is_emulated, constant(0)));
    }
}

IRSB *instrument(VgCallbackClosure *closure, IRSB *original, const VexGuestLayout *layout,
                 const VexGuestExtents *extents, const VexArchInfo *host, IRType guest_word, IRType host_word) {
    Block block = {.out = deepCopyIRSBExceptStmts(original), .layout = layout};
    u64 address = closure->nraddr;
    if (!switch_address) switch_address = address + 1;

    // The statements before the first instruction are Valgrind's own.
    int next = 0;
    while (original->stmts[next]->tag != Ist_IMark) addStmtToIRSB(block.out, original->stmts[next++]);

    if (address == switch_address) {
        addStmtToIRSB(block.out, original->stmts[next]);
        block.out->next = call_with_registers(&block, switch_thread, mkIRExprVec_1(IRExpr_GSPTR()));
        block.out->jumpkind = Ijk_Boring;
        return block.out;
    }

    write_variable(&block, &resume_ip, constant(address));
    switch_if(&block, IRExpr_Binop(Iop_CmpLT64U, read_variable(&block, &deadline), read_variable(&block, &now)));
    tl_assert(original->tyenv->types_used <= TEMPORARIES_MAX);
    VG_(memset)(is_stack_temporary, 0, original->tyenv->types_used * sizeof(Bool));
    while (next < original->stmts_used) add_statement(&block, original->stmts[next++]);
    end_block(&block);
    return block.out;
}
