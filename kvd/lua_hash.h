/*
 * Makes Lua hash every byte of a string. build.rs has lua.h include this file.
 *
 * Lua 5.1 interns all strings, and hashes at most 31 bytes of each. Long names that differ only in
 * the other bytes share a bucket, so creating them takes quadratic time. Here the seed of that hash
 * covers the whole string.
 */
#ifdef lstring_c

#include <stdint.h>
#include <string.h>

static inline uint64_t kvd_mix_word(uint64_t hash, const char *bytes) {
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    hash = (hash ^ word) * UINT64_C(0x9e3779b97f4a7c15); /* 2^64 divided by the golden ratio. */
    return hash ^ (hash >> 32);
}

/* Reads words, not bytes, because a script that appends to a string hashes all of it each time. */
static unsigned int kvd_seed(const char *bytes, size_t length) {
    uint64_t hash = length;
    size_t offset;
    /* Lua hashes all of a short string. Its own seed keeps the order of tables with such keys. */
    if (length < 32)
        return (unsigned int)length;
    for (offset = 0; offset < length - 8; offset += 8)
        hash = kvd_mix_word(hash, bytes + offset);
    return (unsigned int)kvd_mix_word(hash, bytes + length - 8);
}

/*
 * Lua has no hook for the seed. luaS_newlstr(L, str, l) in lstring.c seeds `h`, declares `step` on
 * line 78, and reads it on line 80. These macros make that declaration replace the seed.
 *
 * If the lines move, Lua fails to compile. If the macros stop applying, the test in
 * src/scripting/lua/hash_tests.rs fails.
 */
#define KVD_STEP_ON_LINE_78 seed __attribute__((unused)) = (h = kvd_seed(str, l)), stride
#define KVD_STEP_ON_LINE_80 stride

/* Two levels, so that __LINE__ is expanded before it is pasted. */
#define KVD_PASTE_STEP(line) KVD_STEP_ON_LINE_##line
#define KVD_STEP(line) KVD_PASTE_STEP(line)
#define step KVD_STEP(__LINE__)

#endif
