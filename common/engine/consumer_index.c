/* Builds and queries the index that selects the candidate streams for an event. */
#include "common/engine/consumer_index.h"

#include "common/base/mem.h"

/* How the event's value must compare to a threshold. An equal value always makes the consumer a candidate. */
enum order_kind { ORDER_ABOVE, ORDER_BELOW, ORDER_SAME, ORDER_KINDS };

struct threshold {
    struct value value; /* Always a number. */
    uint32_t consumer;
};

struct text_entry { /* Slot of a hash table with linear probing. The same string may occur several times. */
    struct text text;
    uint32_t consumer; /* Consumer index plus 1, or 0 for a free slot. */
};

struct path_index { /* All indexed comparisons on one path. */
    uint32_t path;
    struct threshold *thresholds[ORDER_KINDS]; /* Sorted in ascending order. */
    uint32_t counts[ORDER_KINDS];
    struct text_entry *texts;
    uint32_t texts_count;
    uint32_t texts_mask;
    uint32_t text_bytes_max; /* The length of the longest string in `texts`. */
};

struct consumer_index {
    struct path_index *paths;
    uint32_t paths_count;
    uint32_t words_count;
    bool has_unindexed;
    uint64_t *unindexed; /* Bitmap of the unindexed consumers, which are always candidates. */
    uint64_t *candidates; /* Bitmap of candidate consumers. consumer_index_next() clears each bit that it returns. */
    uint64_t *summary; /* One bit per nonzero word of `candidates`, to iterate quickly over a sparse bitmap. */
};

/* ---- Building the index ---- */
static struct path_index *path_of(struct consumer_index *index, uint32_t path)
{
    for (uint32_t i = 0; i < index->paths_count; i++)
        if (index->paths[i].path == path) return &index->paths[i];
    index->paths = mem_realloc_array(index->paths, index->paths_count + 1, sizeof *index->paths);
    index->paths[index->paths_count] = (struct path_index){.path = path};
    return &index->paths[index->paths_count++];
}

/* Gets the comparison that the consumer starts with. Returns false if the consumer starts with anything else. */
static bool first_comparison(const struct program *program, const struct predicate_set *predicates,
                             const struct program_consumer *consumer, struct predicate_comparison *out)
{
    const struct program_stream *stream = &program->streams[consumer->stream];
    if (stream->inputs[consumer->input].code.count > 0 || stream->inputs[consumer->input].entry_operator > 0)
        return false;
    if (stream->operators_count == 0 || stream->operators[0].kind != OPERATOR_WHERE) return false;
    return stream->operators[0].predicate != PROGRAM_NONE &&
           predicate_as_comparison(predicates, stream->operators[0].predicate, out);
}

static bool order_kind_of(enum predicate_kind kind, enum order_kind *out)
{
    *out = kind == PREDICATE_GREATER || kind == PREDICATE_GREATER_EQUAL ? ORDER_ABOVE
           : kind == PREDICATE_EQUAL                                    ? ORDER_SAME
                                                                        : ORDER_BELOW;
    return *out != ORDER_BELOW || kind == PREDICATE_LESS || kind == PREDICATE_LESS_EQUAL;
}

static void push_threshold(struct path_index *at, enum order_kind kind, struct value value, uint32_t consumer)
{
    uint32_t count = at->counts[kind]++;
    if ((count & (count - 1)) == 0) /* Double the array whenever its size reaches a power of two. */
        at->thresholds[kind] =
            mem_realloc_array(at->thresholds[kind], count == 0 ? 1 : (size_t)count * 2, sizeof **at->thresholds);
    at->thresholds[kind][count] = (struct threshold){.value = value, .consumer = consumer};
}

static uint32_t text_slot(const struct path_index *at, struct text text)
{
    uint64_t hash = bytes_hash(BYTES_HASH_SEED, text.data, text.length);
    return (uint32_t)(hash ^ hash >> 32) & at->texts_mask;
}

static void put_text(struct path_index *at, struct text text, uint32_t consumer)
{
    uint32_t slot = text_slot(at, text);
    while (at->texts[slot].consumer != 0) slot = (slot + 1) & at->texts_mask;
    at->texts[slot] = (struct text_entry){.text = text, .consumer = consumer + 1};
}

static void grow_texts(struct path_index *at)
{
    struct text_entry *old = at->texts;
    uint32_t old_size = old == NULL ? 0 : at->texts_mask + 1;
    at->texts_mask = old_size == 0 ? 31 : old_size * 4 - 1;
    at->texts = mem_zalloc_array((size_t)at->texts_mask + 1, sizeof *at->texts);
    for (uint32_t i = 0; i < old_size; i++)
        if (old[i].consumer != 0) put_text(at, old[i].text, old[i].consumer - 1);
    free(old);
}

static bool add(struct consumer_index *index, const struct predicate_comparison *comparison, uint32_t consumer)
{
    enum order_kind kind;
    if (value_is_number(comparison->value) && order_kind_of(comparison->kind, &kind)) {
        push_threshold(path_of(index, comparison->path), kind, comparison->value, consumer);
        return true;
    }
    if (comparison->value.kind != VALUE_STRING || comparison->kind != PREDICATE_EQUAL) return false;
    struct path_index *at = path_of(index, comparison->path);
    if (at->texts == NULL || at->texts_count * 2 > at->texts_mask) grow_texts(at);
    put_text(at, value_text(comparison->value), consumer);
    at->texts_count++;
    if (comparison->value.count > at->text_bytes_max) at->text_bytes_max = comparison->value.count;
    return true;
}

static int compare_thresholds(const void *a, const void *b)
{
    enum value_order order = value_compare(((const struct threshold *)a)->value, ((const struct threshold *)b)->value);
    return order == VALUE_LESS ? -1 : order == VALUE_GREATER;
}

static void sort_thresholds(struct consumer_index *index)
{
    for (uint32_t i = 0; i < index->paths_count; i++)
        for (uint32_t k = 0; k < ORDER_KINDS; k++)
            if (index->paths[i].counts[k] > 1)
                qsort(index->paths[i].thresholds[k], index->paths[i].counts[k], sizeof(struct threshold),
                      compare_thresholds);
}

static void mark(struct consumer_index *index, uint32_t consumer)
{
    index->candidates[consumer / 64] |= UINT64_C(1) << (consumer % 64);
    index->summary[consumer / 4096] |= UINT64_C(1) << (consumer / 64 % 64);
}

static void set_bit(uint64_t *words, uint32_t bit)
{
    words[bit / 64] |= UINT64_C(1) << (bit % 64);
}

struct consumer_index *consumer_index_create(const struct vm *vm, const struct predicate_set *predicates,
                                             const struct program_type *type)
{
    if (type->consumers_count < CONSUMER_INDEX_MIN) return NULL;
    struct consumer_index *index = mem_zalloc(sizeof *index);
    uint32_t indexed = 0;
    index->words_count = (type->consumers_count + 63) / 64;
    index->unindexed = mem_zalloc_array(index->words_count, sizeof *index->unindexed);
    index->candidates = mem_zalloc_array(index->words_count, sizeof *index->candidates);
    index->summary = mem_zalloc_array(index->words_count / 64 + 1, sizeof *index->summary);
    for (uint32_t i = 0; i < type->consumers_count; i++) {
        struct predicate_comparison comparison;
        bool is_indexed =
            first_comparison(vm->program, predicates, &type->consumers[i], &comparison) && add(index, &comparison, i);
        if (is_indexed)
            indexed++;
        else
            set_bit(index->unindexed, i);
        index->has_unindexed |= !is_indexed;
    }
    sort_thresholds(index);
    if (indexed >= CONSUMER_INDEX_MIN) return index;
    consumer_index_free(index);
    return NULL;
}

void consumer_index_free(struct consumer_index *index)
{
    if (index == NULL) return;
    for (uint32_t i = 0; i < index->paths_count; i++) {
        for (uint32_t k = 0; k < ORDER_KINDS; k++) free(index->paths[i].thresholds[k]);
        free(index->paths[i].texts);
    }
    free(index->paths);
    free(index->unindexed);
    free(index->candidates);
    free(index->summary);
    free(index);
}

/* ---- Querying the index ---- */
/* Binary search for the first threshold greater than `v` (if `is_upper`), or greater than or equal to `v`. */
static uint32_t bound(const struct threshold *from, uint32_t count, struct value v, bool is_upper)
{
    uint32_t low = 0;
    while (low < count) {
        uint32_t middle = low + (count - low) / 2;
        enum value_order order = value_compare(from[middle].value, v);
        if (order == VALUE_LESS || (is_upper && order == VALUE_EQUAL))
            low = middle + 1;
        else
            count = middle;
    }
    return low;
}

static void mark_thresholds(struct consumer_index *index, const struct path_index *at, struct value v)
{
    for (uint32_t k = 0; k < ORDER_KINDS; k++) {
        const struct threshold *from = at->thresholds[k];
        uint32_t count = at->counts[k];
        uint32_t first = k == ORDER_ABOVE || count == 0 ? 0 : bound(from, count, v, false);
        uint32_t end = k == ORDER_BELOW || count == 0 ? count : bound(from, count, v, true);
        for (uint32_t i = first; i < end; i++) mark(index, from[i].consumer);
    }
}

/* Selects all consumers that compare the path with a number. Each of them converts the value or counts it as mistyped.
 */
static void mark_mistyped(struct consumer_index *index, const struct path_index *at)
{
    for (uint32_t k = 0; k < ORDER_KINDS; k++)
        for (uint32_t i = 0; i < at->counts[k]; i++) mark(index, at->thresholds[k][i].consumer);
}

static void mark_texts(struct consumer_index *index, const struct path_index *at, struct text text)
{
    for (uint32_t slot = text_slot(at, text); at->texts[slot].consumer != 0; slot = (slot + 1) & at->texts_mask)
        if (text_equal(at->texts[slot].text, text)) mark(index, at->texts[slot].consumer - 1);
}

void consumer_index_find(struct consumer_index *index, struct vm *vm, const struct event *event)
{
    for (uint32_t i = 0; index->has_unindexed && i < index->words_count; i++) {
        if (index->unindexed[i] == 0) continue;
        index->candidates[i] = index->unindexed[i];
        set_bit(index->summary, i);
    }
    for (uint32_t i = 0; i < index->paths_count; i++) {
        struct value v = event_path(&vm->work, event, vm->program, index->paths[i].path);
        struct value number = operand_number(v);
        if (value_is_number(number))
            mark_thresholds(index, &index->paths[i], number);
        else if (!value_is_null(v))
            mark_mistyped(index, &index->paths[i]);
        if (index->paths[i].texts == NULL || value_is_null(v)) continue;
        v = operand_text(&vm->work, v, index->paths[i].text_bytes_max);
        if (!value_is_null(v)) mark_texts(index, &index->paths[i], value_text(v));
    }
}

bool consumer_index_next(struct consumer_index *index, uint32_t *consumer)
{
    for (uint32_t s = 0; s * 64 < index->words_count; s++) {
        if (index->summary[s] == 0) continue;
        uint32_t word = s * 64 + (uint32_t)__builtin_ctzll(index->summary[s]);
        *consumer = word * 64 + (uint32_t)__builtin_ctzll(index->candidates[word]);
        index->candidates[word] &= index->candidates[word] - 1;
        if (index->candidates[word] == 0) index->summary[s] &= index->summary[s] - 1;
        return true;
    }
    return false;
}
