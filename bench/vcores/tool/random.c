#include "random.h"

// Marsaglia's xorshift64.
u64 random_next(void) {
    static u64 state = 88172645463325252ull;
    state ^= state << 13;
    state ^= state >> 7;
    state ^= state << 17;
    return state;
}
