/* Compiler idioms used everywhere. */
#pragma once

#include <stddef.h>

#include "common/base/panic.h"

#define MUST_CHECK __attribute__((warn_unused_result))
#define PRINTF_LIKE(format_at, args_at) __attribute__((format(printf, format_at, args_at)))
#define UNUSED __attribute__((unused))
/* Only where every event passes: the usual way is laid out straight, and each jump that it does not take saves a cycle or two. */
#define LIKELY(condition) __builtin_expect(!!(condition), 1)
#define UNLIKELY(condition) __builtin_expect(!!(condition), 0)

/* A variable that gives back by itself what it holds, however its block is left: `OWNED(text_builder) why = { 0 };` ends in text_builder_free(&why).
 * Always initialised, and never for what is handed on by copying the struct. */
#define OWNED(type) __attribute__((cleanup(type##_free))) struct type

#define ARRAY_COUNT(a) (sizeof(a) / sizeof((a)[0]))

/* The struct that holds `member` at `pointer`. */
#define container_of(pointer, type, member) ((type *)(void *)((char *)(pointer) - offsetof(type, member)))

/* An invariant of ours: stays on in release builds, because Raft survives a dead node but not a wrong one. */
#define INVARIANT(condition) \
    do { \
        if (!(condition)) panic_at(__FILE__, __LINE__, #condition); \
    } while (0)

#define UNREACHABLE() panic_at(__FILE__, __LINE__, "unreachable")

/* 128 bits: for what leaves 64 on the way to an exact result. */
__extension__ typedef __int128 int128;
__extension__ typedef unsigned __int128 uint128;
