/* AVX2 implementation of shape matching, 32 bytes at a time. It is selected at run time if the CPU supports it. */
#include "common/json/shape.h"

#ifdef __x86_64__ /* CMakeLists.txt enables AVX2 for this file. */
#include <immintrin.h>

#define LANES 32u
#define VECTORS shape_vectors_avx2

typedef __m256i lanes_vector;

static inline __m256i lanes_load(const char *at)
{
    return _mm256_loadu_si256((const __m256i *)(const void *)at);
}

static inline uint64_t bits(__m256i v)
{
    return (uint32_t)_mm256_movemask_epi8(v);
}

static inline uint64_t lanes_stops(__m256i v)
{
    __m256i control = _mm256_cmpeq_epi8(_mm256_min_epu8(v, _mm256_set1_epi8(0x1f)), v);
    __m256i quote = _mm256_cmpeq_epi8(v, _mm256_set1_epi8('"')), escape = _mm256_cmpeq_epi8(v, _mm256_set1_epi8('\\'));
    return bits(_mm256_or_si256(control, _mm256_or_si256(quote, escape)));
}

static inline uint64_t lanes_high(__m256i v)
{
    return bits(v);
}

static inline uint64_t lanes_digits(__m256i v)
{
    __m256i from_zero = _mm256_sub_epi8(v, _mm256_set1_epi8('0'));
    return bits(_mm256_cmpeq_epi8(_mm256_min_epu8(from_zero, _mm256_set1_epi8(9)), from_zero));
}

static inline uint64_t lanes_quotes(__m256i v)
{
    return bits(_mm256_cmpeq_epi8(v, _mm256_set1_epi8('"')));
}

static inline uint64_t lanes_commas(__m256i v)
{
    return bits(_mm256_cmpeq_epi8(v, _mm256_set1_epi8(',')));
}

/* Returns a vector that is zero for each byte within its allowed range. */
static inline __m256i mismatches(const char *at, const char *span)
{
    return _mm256_subs_epu8(_mm256_sub_epi8(lanes_load(at), lanes_load(span)), lanes_load(span + SHAPE_SPAN));
}

static inline bool span_matches(const char *at, const struct shape_span *span)
{
    __m256i v = mismatches(at, (const char *)span);
    return _mm256_testz_si256(v, v) != 0;
}

static inline bool span_matches_tail(const char *at, const struct shape_span *span, size_t skipped)
{
    return _mm256_testz_si256(mismatches(at, (const char *)span - skipped),
                              lanes_load((const char *)shape_skip_mask + SHAPE_SPAN - skipped)) != 0;
}

static inline uint32_t bits_first(uint64_t bits)
{
    return (uint32_t)_tzcnt_u64(bits);
}

#include "common/json/shape_lanes.h"
#include "common/json/shape_walk.h"
#endif
