/*
 * kvd_plugin.h: the interface for kvd storage engines in C, or any language with a C ABI.
 *
 * An engine is a shared library that exports two data symbols: a manifest, defined by the macro
 * KVD_PLUGIN, and a table of functions, `kvd_backend_v1`:
 *
 *     #include "kvd_plugin.h"
 *
 *     KVD_PLUGIN("mine", "1.0.0");
 *
 *     KVD_SYMBOL const kvd_backend kvd_backend_v1 = {
 *         .size = sizeof(kvd_backend),
 *         .caps = KVD_CAP_DURABLE,
 *         .open = mine_open, .free = mine_free, .mark = mine_mark, .get = mine_get,
 *         .scan = mine_scan, .write = mine_write, .sync = mine_sync, .replace = mine_replace,
 *     };
 *
 *     cc -O2 -shared -fPIC -I plugin-api/include -o libkvd_mine.so mine.c
 *     kvd plugin check ./libkvd_mine.so
 *     kvd --backend ./libkvd_mine.so ./node0
 *
 * plugins/journal/journal.c is a complete one. docs/plugins/guide.md is the guide; what it says of
 * the contract holds here word for word.
 *
 * The contract. An engine is one map from bytes to bytes, in memcmp order (a prefix sorts first),
 * and a mark: an index that never decreases, and up to 64 KiB of opaque bytes from the host. The
 * engine stores the mark and returns it, but never interprets it.
 *
 *   1. A write applies its batch and its mark atomically: for readers, for views, and
 *      after crash recovery.
 *   2. A write is visible when it has returned. Within a batch later changes see earlier ones.
 *   3. After a crash at any moment the state is exactly that after some write, with that write's
 *      mark, not older than the mark that sync last returned.
 *   4. Later writes do not change a view.
 *   5. An engine declares what it supports: in `caps`, in its limits, and by leaving functions
 *      out.
 *
 * Threads. All calls block. write, sync, replace, compact, verify and close are called one at a
 * time. mark, get, scan, view, property and reads of views come from many threads, concurrently
 * with any call, and each sees all of a write or none of it.
 *
 * Borrowed bytes, in either direction, are valid until the call that received them returns.
 * A callback is called from the thread that made the call, before the call returns, and never
 * calls back into the engine: an engine may hold a lock while it calls one.
 *
 * Functions must return normally: no C++ exceptions, no longjmp. The host contains the faults it
 * can detect, such as bytes of an absurd length, a value given twice, or a missing mark:
 * the call fails as KVD_CORRUPTION, the engine is not called again, and the node shuts down
 * cleanly. An undetectable fault, such as a dangling pointer, ends the process.
 *
 * Versions. This is interface 1. The table, and every structure that begins with `size`, may gain
 * fields at its end; `size` tells which fields the other side has. Every kvd that supports
 * interface 1 loads a library built with an older header of interface 1.
 */
#ifndef KVD_PLUGIN_H
#define KVD_PLUGIN_H

#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The interface version, and the version of this header. */
#define KVD_API_VERSION 1
#define KVD_HEADER_VERSION "1.1.0"

/* Borrowed bytes. If `len` is 0, `data` may be anything. */
typedef struct kvd_bytes {
    const uint8_t *data;
    size_t len;
} kvd_bytes;

/* The result of a call. Unknown codes are treated as KVD_OTHER. */
typedef uint32_t kvd_status;

#define KVD_OK 0u
#define KVD_IO 1u             /* reading or writing files failed: the node stops, a restart resumes */
#define KVD_NO_SPACE 2u       /* the disk is full: as for KVD_IO */
#define KVD_CORRUPTION 3u     /* stored data is damaged: the engine is not called again */
#define KVD_LOCKED 4u         /* from open: something else has the directory open */
#define KVD_INCOMPATIBLE 5u   /* from open: the directory has a format that is not the engine's */
#define KVD_INVALID_OPTION 6u /* from open: an option has an invalid value */
#define KVD_TOO_LARGE 7u      /* from write: above the engine's limits; nothing was written */
#define KVD_UNSUPPORTED 8u    /* the engine does not support this call */
#define KVD_CLOSED 9u
#define KVD_OTHER 255u

/*
 * The buffer for a failed call's message to the operator: a short fragment in lower case, without a
 * full stop. At most `capacity` bytes, including the NUL. kvd_fail fills it.
 */
typedef struct kvd_error {
    char *message;
    size_t capacity;
} kvd_error;

/* A state's position in the host's log. The default mark, index 0 with no data, means that nothing
 * was ever written. */
typedef struct kvd_mark {
    uint64_t index;
    kvd_bytes data;
} kvd_mark;

/* One change of a batch. For an unknown kind, return KVD_UNSUPPORTED and write nothing of the
 * batch. */
typedef struct kvd_op {
    uint32_t kind;
    kvd_bytes a;
    kvd_bytes b;
} kvd_op;

#define KVD_PUT 1u          /* sets the key `a` to the value `b`, whether it exists or not */
#define KVD_DELETE 2u       /* removes the key `a`; an absent one is no error */
#define KVD_DELETE_RANGE 3u /* removes all keys >= `a` and < `b`; an empty range is no error */

/* The keys >= `from` and, if `has_to` is non-zero, < `to`; in descending order if `reverse` is
 * non-zero. An empty `from` means the first key. The range is empty if `to` <= `from`. */
typedef struct kvd_range {
    kvd_bytes from;
    kvd_bytes to;
    uint8_t has_to;
    uint8_t reverse;
} kvd_range;

/* Callbacks of the host: call `give(context, ...)`. */

typedef struct kvd_value_out {
    void *context;
    void (*give)(void *context, kvd_bytes value);
} kvd_value_out;

/* `give` returns 0 to continue, anything else to stop: the scan then ends with KVD_OK. */
typedef struct kvd_entry_out {
    void *context;
    int (*give)(void *context, kvd_bytes key, kvd_bytes value);
} kvd_entry_out;

typedef struct kvd_mark_out {
    void *context;
    void (*give)(void *context, kvd_mark mark);
} kvd_mark_out;

/*
 * The entries that replace reads, in strictly ascending key order. `next` returns a KVD_FEED_ code.
 * With KVD_FEED_ENTRY it has set key and value, which are valid until its next call.
 */
typedef struct kvd_feed {
    void *context;
    int (*next)(void *context, kvd_bytes *key, kvd_bytes *value);
} kvd_feed;

#define KVD_FEED_END 0
#define KVD_FEED_ENTRY 1
#define KVD_FEED_FAILED 2 /* the host could not read its source: return any error */

/* An option that an operator sets with `--backend-opt name=value`. The host rejects unknown names
 * and malformed values before it calls open. */
typedef struct kvd_option {
    const char *name;          /* lower-case letters, digits, - and _ */
    uint32_t kind;             /* KVD_OPTION_... */
    const char *default_value; /* in the same notation as --backend-opt */
    const char *help;          /* one sentence, with the unit */
} kvd_option;

#define KVD_OPTION_SIZE 1u     /* 1048576, 64MiB, 1GiB: a number of bytes */
#define KVD_OPTION_DURATION 2u /* 250ms, 5s, 2m: a number of milliseconds */
#define KVD_OPTION_BOOL 3u     /* yes, no, true, false: 1 or 0 */
#define KVD_OPTION_INT 4u      /* a whole number that is not negative */
#define KVD_OPTION_ENUM 5u     /* a word, which the engine checks */
#define KVD_OPTION_STRING 6u   /* any text */

/* An option's effective value; every option in the table has one. */
typedef struct kvd_option_value {
    const char *name;
    const char *text;
    uint64_t number; /* of sizes, durations, bools and ints */
} kvd_option_value;

/* The host. The pointer passed to `open` stays valid until `free` returns. */
typedef struct kvd_host {
    size_t size;
    void *context;
    /* From any thread, at any time; levels: KVD_LOG_... */
    void (*log)(void *context, uint32_t level, const char *message);
    /* The most detailed level that the host logs; 0 is none. */
    uint32_t log_level;
} kvd_host;

#define KVD_LOG_ERROR 1u
#define KVD_LOG_WARN 2u
#define KVD_LOG_INFO 3u
#define KVD_LOG_DEBUG 4u
#define KVD_LOG_TRACE 5u

/* The arguments of open. */
typedef struct kvd_open {
    size_t size;
    const char *dir; /* the engine's own directory; it exists, and nothing else writes into it */
    const kvd_option_value *options;
    size_t options_len;
    const kvd_host *host;
} kvd_open;

/* Optional capabilities. */
#define KVD_CAP_DURABLE (UINT64_C(1) << 0)   /* sync makes writes survive the loss of power */
#define KVD_CAP_VIEW (UINT64_C(1) << 1)      /* the four view functions are set */
#define KVD_CAP_FAST_READ (UINT64_C(1) << 2) /* a get usually takes a few microseconds: kvd may call
                                                it on the threads that serve sockets */
#define KVD_CAP_FAST_DELETE_RANGE (UINT64_C(1) << 3) /* much cheaper than deleting each key */
#define KVD_CAP_COMPACT (UINT64_C(1) << 4)   /* compact */
#define KVD_CAP_VERIFY (UINT64_C(1) << 5)    /* verify checks integrity, not just readability */
#define KVD_CAP_RECONFIGURE (UINT64_C(1) << 6) /* reconfigure; since 1.1 */

/* The table. `engine` and `view` are the handles set by open and view; neither is NULL. */
typedef struct kvd_backend {
    /* sizeof(kvd_backend) */
    size_t size;
    /* A bitwise OR of KVD_CAP_... flags. */
    uint64_t caps;
    /* Size limits in bytes: of a key, of a value, and of all keys and values in one batch. 0 means
     * no limit. */
    uint64_t key_bytes_max;
    uint64_t value_bytes_max;
    uint64_t batch_bytes_max;
    /* May be NULL if the engine has no options. */
    const kvd_option *options;
    size_t options_len;

    /* Opens the engine in `cx->dir`, creating it if the directory is empty. On failure it must
     * leave nothing open. */
    kvd_status (*open)(const kvd_open *cx, void **engine, kvd_error *error);

    /* Frees all resources, synced or not. Called once, after all views were freed and all calls
     * have returned. close was called before, unless the host abandoned the engine. */
    void (*free)(void *engine);

    /* Gives the mark of the current state, once: after open, of the recovered state. */
    kvd_status (*mark)(void *engine, const kvd_mark_out *out, kvd_error *error);

    /* Gives the value of `key` once, or nothing if the key is absent. Returns KVD_OK in both
     * cases. */
    kvd_status (*get)(void *engine, kvd_bytes key, const kvd_value_out *out, kvd_error *error);

    /* Gives the entries of a range in their order, until its end or until `give` returns
     * non-zero. */
    kvd_status (*scan)(void *engine, const kvd_range *range, const kvd_entry_out *out,
                       kvd_error *error);

    /* Applies a batch and `mark` atomically. The write is visible on return, but need not be
     * durable: a crash may lose it, only as a whole and together with all later writes. mark->index
     * never decreases; an unchanged mark and an empty batch are allowed. The host writes nothing
     * more after an error. */
    kvd_status (*write)(void *engine, const kvd_op *ops, size_t ops_len, const kvd_mark *mark,
                        kvd_error *error);

    /* Makes all earlier writes durable (on disk, not only in the page cache) and gives the durable
     * mark, once. Without KVD_CAP_DURABLE it gives the default mark. The host never calls it again
     * after an error. */
    kvd_status (*sync)(void *engine, const kvd_mark_out *out, kvd_error *error);

    /* Replaces all contents with those of `feed`, which must be read to its end, and sets `mark`.
     * In a durable engine the result is durable on return. After a crash during this call the
     * engine opens with the old contents, the new ones, or empty with the default mark, never with
     * a mixture. Earlier views are unaffected. */
    kvd_status (*replace)(void *engine, const kvd_feed *feed, const kvd_mark *mark,
                          kvd_error *error);

    /* KVD_CAP_VIEW requires all four; without it none is called. view creates a consistent view and
     * gives its mark, once; the others read, scan and free it. Views are held for minutes, and may
     * be freed after close. */
    kvd_status (*view)(void *engine, void **view, const kvd_mark_out *out, kvd_error *error);
    kvd_status (*view_get)(void *view, kvd_bytes key, const kvd_value_out *out, kvd_error *error);
    kvd_status (*view_scan)(void *view, const kvd_range *range, const kvd_entry_out *out,
                            kvd_error *error);
    void (*view_free)(void *view);

    /* The remaining functions may be NULL. */

    /* Gives the names of the properties: kvd.disk.bytes (disk usage), kvd.keys (the key count), and
     * others prefixed with the engine's name. `kvd plugin check` says whether kvd.reads.concurrent,
     * kvd.write.read_ahead or kvd.delta.changes.min would make the engine faster. */
    kvd_status (*properties)(void *engine, const kvd_value_out *out, kvd_error *error);

    /* Gives the value of a property as text, once, or nothing if there is no such property. */
    kvd_status (*property)(void *engine, const char *name, const kvd_value_out *out,
                           kvd_error *error);

    /* Returns unused space to the file system while the engine is open; KVD_CAP_COMPACT. */
    kvd_status (*compact)(void *engine, kvd_error *error);

    /* Reads all data and runs the engine's integrity checks; KVD_CAP_VERIFY. */
    kvd_status (*verify)(void *engine, kvd_error *error);

    /* Makes everything durable and closes the files; at most once, and nothing but view_free and
     * free is called afterwards. Without it the host calls sync. */
    kvd_status (*close)(void *engine, kvd_error *error);

    /* Since 1.1. Applies new option values while the engine is open; KVD_CAP_RECONFIGURE. There is
     * a value for each option, as in open. It may be called at any time, concurrently with other
     * calls but not with itself. It must return quickly and leave the contents unchanged. Either
     * all values are applied or none: KVD_INVALID_OPTION for one that cannot be changed while the
     * engine is open, with its name. */
    kvd_status (*reconfigure)(void *engine, const kvd_option_value *options, size_t options_len,
                              kvd_error *error);
} kvd_backend;

/* The manifest. `kvd plugin info` can read it even if the library cannot be loaded. */
typedef struct kvd_manifest {
    char magic[8];
    uint32_t size;
    uint32_t api_version;
    uint64_t flags;
    const char *name;
    const char *version;
    const char *plugin_api;
    const char *compiler;
    const char *target;
    const char *about; /* since 1.1 */
} kvd_manifest;

#define KVD_MANIFEST_DEBUG (UINT64_C(1) << 0)   /* built without optimisation */
#define KVD_MANIFEST_C_TABLE (UINT64_C(1) << 1) /* there is a kvd_backend_v1 */

#ifdef __OPTIMIZE__
#define KVD_MANIFEST_FLAGS KVD_MANIFEST_C_TABLE
#else
#define KVD_MANIFEST_FLAGS (KVD_MANIFEST_C_TABLE | KVD_MANIFEST_DEBUG)
#endif

#ifdef __VERSION__
#define KVD_COMPILER "cc " __VERSION__
#else
#define KVD_COMPILER "cc"
#endif

#if defined(__x86_64__)
#define KVD_MACHINE "x86_64"
#elif defined(__aarch64__)
#define KVD_MACHINE "aarch64"
#else
#define KVD_MACHINE "another machine"
#endif

#if defined(__linux__)
#define KVD_TARGET KVD_MACHINE "-linux"
#elif defined(__APPLE__)
#define KVD_TARGET KVD_MACHINE "-darwin"
#else
#define KVD_TARGET KVD_MACHINE
#endif

#ifdef __cplusplus
#define KVD_SYMBOL extern "C" __attribute__((visibility("default")))
#else
#define KVD_SYMBOL __attribute__((visibility("default")))
#endif

extern __attribute__((visibility("default"))) const kvd_manifest KVD_PLUGIN_MANIFEST;

/* Defines an engine's manifest from its name (lower-case letters, digits, - and _) and its version.
 * Use it once per library. */
#define KVD_PLUGIN(name_text, version_text) KVD_PLUGIN_ABOUT(name_text, version_text, NULL)

/* The same, with a description for `kvd plugin list`: the engine's purpose, or a caveat. Since
 * 1.1. */
#define KVD_PLUGIN_ABOUT(name_text, version_text, about_text)                                      \
    KVD_SYMBOL const kvd_manifest KVD_PLUGIN_MANIFEST = {                                          \
        "KVDPLUG",          sizeof(kvd_manifest), KVD_API_VERSION, KVD_MANIFEST_FLAGS, name_text,  \
        version_text,       KVD_HEADER_VERSION,   KVD_COMPILER,    KVD_TARGET,         about_text}

/* The table of an engine; defined by its author. */
extern __attribute__((visibility("default"))) const kvd_backend kvd_backend_v1;

/* Helpers. */

#if defined(__GNUC__)
#define KVD_PRINTS(text_at, first) __attribute__((format(printf, text_at, first), unused))
#define KVD_MAY_BE_UNUSED __attribute__((unused))
#else
#define KVD_PRINTS(text_at, first)
#define KVD_MAY_BE_UNUSED
#endif

/* Formats a message into `error`, as printf does, and returns `status`. */
KVD_PRINTS(3, 4)
static inline kvd_status kvd_fail(kvd_error *error, kvd_status status, const char *format, ...)
{
    va_list values;
    va_start(values, format);
    vsnprintf(error->message, error->capacity, format, values);
    va_end(values);
    return status;
}

/* Logs a line, as printf does, if the host has enabled that level. */
KVD_PRINTS(3, 4)
static inline void kvd_log(const kvd_host *host, uint32_t level, const char *format, ...)
{
    char message[512];
    va_list values;
    if (level > host->log_level)
        return;
    va_start(values, format);
    vsnprintf(message, sizeof(message), format, values);
    va_end(values);
    host->log(host->context, level, message);
}

/* Finds an option by name; NULL if there is none. */
KVD_MAY_BE_UNUSED
static inline const kvd_option_value *kvd_option_among(const kvd_option_value *options,
                                                       size_t options_len, const char *name)
{
    size_t at;
    for (at = 0; at < options_len; at++)
        if (strcmp(options[at].name, name) == 0)
            return &options[at];
    return NULL;
}

/* The same, for the options passed to open. */
KVD_MAY_BE_UNUSED
static inline const kvd_option_value *kvd_option_named(const kvd_open *cx, const char *name)
{
    return kvd_option_among(cx->options, cx->options_len, name);
}

/* Compares keys, with a result like memcmp's. */
KVD_MAY_BE_UNUSED
static inline int kvd_compare(kvd_bytes a, kvd_bytes b)
{
    size_t common = a.len < b.len ? a.len : b.len;
    int order = common ? memcmp(a.data, b.data, common) : 0;
    return order ? order : (a.len > b.len) - (a.len < b.len);
}

#ifdef __cplusplus
}
#endif

#endif
