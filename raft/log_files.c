#include "raft/log_files.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/base/err.h"
#include "common/base/mem.h"

#define PREFIX "log-"
#define NAME_BYTES 32u
#define MAGIC UINT64_C(0x31474f4ce7bd5550)
#define ZEROS_BYTES (256u << 10)
#define SMALLEST_FILE_BYTES (64u << 10)
#define CRC32C_POLYNOMIAL 0x82f63b78u /* Reflected. */

struct header {
    uint64_t magic;
    uint64_t node;
    uint64_t sequence; /* Segments are read in this order. */
    struct entry_position before; /* Position of the entry that precedes the segment. */
    uint32_t seed;
    uint32_t batch; /* Batch number of the first record. */
    uint32_t is_reset; /* If set, entries in older segments are ignored. */
    uint32_t checksum;
};

struct record { /* Record header. It is followed by the payload, padded to a multiple of 8 bytes. */
    uint32_t checksum; /* Covers the remaining fields and the payload. */
    uint32_t length;
    uint64_t index, term;
    uint32_t batch, type;
};

static void name_of(char name[NAME_BYTES], uint64_t number)
{
    (void)snprintf(name, NAME_BYTES, PREFIX "%012" PRIu64, number);
}

static size_t padded(size_t length)
{
    return (length + 7) / 8 * 8;
}

void log_files_init(struct log_files *f, const struct disk *disk, uint64_t node, uint64_t seed)
{
    *f = (struct log_files){
        .disk = disk, .node = node, .file = -1, .spare = -1, .batch = 1, .sequence = 1, .size = LOG_FILE_BYTES};
    f->next_number = 1;
    rng_init(&f->rng, seed);
}

void log_files_free(struct log_files *f)
{
    if (f->disk == NULL) return;
    if (f->file >= 0) f->disk->close(f->disk->self, f->file);
    if (f->spare >= 0) f->disk->close(f->disk->self, f->spare);
    free(f->segments);
    bytes_buffer_free(&f->out);
    *f = (struct log_files){0};
}

/* ---- Writing ---- */

int log_files_make_spare(const struct disk *disk, uint64_t number, uint64_t bytes, struct text_builder *why)
{
    static const uint8_t zeros[ZEROS_BYTES];
    char name[NAME_BYTES];
    int rc = 0;
    name_of(name, number);
    int file = disk->open(disk->self, name, true);
    if (file < 0) return disk_error(why, "create", name, file);
    for (uint64_t at = 0, piece; rc == 0 && at < bytes; at += piece) {
        piece = bytes - at < ZEROS_BYTES ? bytes - at : ZEROS_BYTES;
        rc = disk->write(disk->self, file, zeros, piece, at);
    }
    if (rc == 0) rc = disk->sync(disk->self, file);
    if (rc == 0) rc = disk->sync_directory(disk->self);
    if (rc == 0) return file;
    disk->close(disk->self, file);
    (void)disk->remove(disk->self, name);
    return disk_error(why, "create", name, rc);
}

static void add_segment(struct log_files *f, struct log_segment segment)
{
    f->segments = mem_realloc_array(f->segments, f->segments_count + 1, sizeof *f->segments);
    f->segments[f->segments_count++] = segment;
}

/* Starts a new segment. Its header is synced together with the first batch. */
static int start_segment(struct log_files *f, struct entry_position before, size_t needed_bytes,
                         struct text_builder *why)
{
    uint64_t number = f->spare_number, bytes = f->size;
    int file = f->spare;
    if (file < 0 || needed_bytes + sizeof(struct header) > bytes) {
        if (needed_bytes + sizeof(struct header) > bytes) bytes = needed_bytes + sizeof(struct header);
        number = f->next_number++;
        /* On a full disk, a smaller segment fits into the space that loading has freed. */
        while ((file = log_files_make_spare(f->disk, number, bytes, why)) < 0) {
            bytes /= 2;
            if (bytes < needed_bytes + sizeof(struct header) || bytes < SMALLEST_FILE_BYTES) return file;
            text_builder_clear(why);
        }
    } else {
        f->spare = -1;
    }
    if (f->file >= 0) f->disk->close(f->disk->self, f->file);
    f->file = file;
    f->file_bytes = bytes;
    f->seed = (uint32_t)rng_next(&f->rng);
    add_segment(f, (struct log_segment){.number = number, .before = before});
    struct header header = {.magic = MAGIC,
                            .node = f->node,
                            .sequence = f->sequence++,
                            .before = before,
                            .seed = f->seed,
                            .batch = f->batch,
                            .is_reset = f->is_reset_due};
    header.checksum = bytes_crc32c(0, &header, sizeof header - sizeof header.checksum);
    f->offset = sizeof header;
    f->is_reset_due = false;
    int rc = f->disk->write(f->disk->self, file, &header, sizeof header, 0);
    char name[NAME_BYTES];
    name_of(name, number);
    return rc == 0 ? 0 : disk_error(why, "write", name, rc);
}

void log_files_add(struct log_files *f, struct entry_position before, const struct raft_entry *entries, unsigned count)
{
    /* The pending entries were replaced before they were written. */
    if (before.index < f->out_before.index) f->out.length = 0;
    if (f->out.length == 0) f->out_before = before;
    for (unsigned i = 0; i < count; i++) {
        const struct raft_entry *entry = &entries[i];
        struct record record = {.length = (uint32_t)entry->buf.len,
                                .index = before.index + 1 + i,
                                .term = entry->term,
                                .batch = f->batch,
                                .type = entry->type};
        size_t total = sizeof record + padded(entry->buf.len);
        uint8_t *at = bytes_buffer_reserve(&f->out, total);
        memset(at + total - 8, 0, 8);
        memcpy(at, &record, sizeof record);
        if (entry->buf.len > 0) memcpy(at + sizeof record, entry->buf.base, entry->buf.len);
        f->out.length += total;
    }
}

/* Fills in the checksums. This happens at flush time because the seed depends on the target segment. */
static void seal_records(struct log_files *f)
{
    for (size_t at = 0; at < f->out.length;) {
        uint32_t length;
        memcpy(&length, f->out.data + at + offsetof(struct record, length), sizeof length);
        uint32_t sum =
            bytes_crc32c(f->seed, f->out.data + at + sizeof sum, sizeof(struct record) - sizeof sum + length);
        memcpy(f->out.data + at, &sum, sizeof sum);
        at += sizeof(struct record) + padded(length);
    }
}

/* True if the pending batch can go into the active segment. A segment never contains entries from before its start
 * position, so that older segments can be removed once a snapshot covers them. */
static bool fits(const struct log_files *f)
{
    return f->file >= 0 && f->offset + f->out.length <= f->file_bytes &&
           f->out_before.index >= f->segments[f->segments_count - 1].before.index;
}

int log_files_flush(struct log_files *f, struct text_builder *why)
{
    if (f->out.length == 0) return 0;
    bool has_space = fits(f);
    int rc = has_space ? 0 : start_segment(f, f->out_before, f->out.length, why);
    if (rc != 0) return rc;
    seal_records(f);
    rc = f->disk->write(f->disk->self, f->file, f->out.data, f->out.length, f->offset);
    if (rc == 0) rc = f->disk->sync(f->disk->self, f->file);
    if (rc != 0) return disk_error(why, "write", "the log", rc);
    f->offset += f->out.length;
    f->batch++;
    if (f->out.capacity > LOG_FILE_BYTES) bytes_buffer_free(&f->out);
    f->out.length = 0;
    return 0;
}

int log_files_reset(struct log_files *f, struct entry_position at, struct text_builder *why)
{
    f->is_reset_due = true;
    int rc = start_segment(f, at, 0, why);
    if (rc != 0) return rc;
    rc = f->disk->sync(f->disk->self, f->file);
    return rc == 0 ? 0 : disk_error(why, "write", "the log", rc);
}

int log_files_drop(struct log_files *f, uint64_t index, struct text_builder *why)
{
    size_t removed = 0;
    while (removed + 1 < f->segments_count && f->segments[removed + 1].before.index <= index) {
        char name[NAME_BYTES];
        name_of(name, f->segments[removed++].number);
        int rc = f->disk->remove(f->disk->self, name);
        if (rc != 0 && rc != -ENOENT) return disk_error(why, "remove", name, rc);
    }
    f->segments_count -= removed;
    if (removed > 0) memmove(f->segments, f->segments + removed, f->segments_count * sizeof *f->segments);
    return 0;
}

/* ---- Reading ---- */

struct found { /* A segment file found on disk. */
    uint64_t number;
    struct header header;
    bool is_valid;
};

void log_content_truncate(struct log_content *c, uint64_t from_index)
{
    while (c->count > 0 && c->before.index + c->count >= from_index) free(c->entries[--c->count].buf.base);
}

struct entry_position log_content_at(const struct log_content *c, uint64_t index)
{
    if (index == c->before.index) return c->before;
    bool is_in = index > c->before.index && index <= c->before.index + c->count;
    return (struct entry_position){.term = is_in ? c->entries[index - c->before.index - 1].term : 0, .index = index};
}

void log_content_add(struct log_content *c, raft_term term, enum raft_entry_type type, struct bytes payload)
{
    if (c->count == c->capacity) {
        c->capacity = c->capacity == 0 ? 1024 : 2 * c->capacity;
        c->entries = mem_realloc_array(c->entries, c->capacity, sizeof *c->entries);
    }
    void *copy = mem_alloc(payload.length + 1);
    if (payload.length > 0) memcpy(copy, payload.data, payload.length);
    c->entries[c->count++] = (struct raft_entry){.term = term, .type = type, .buf = {copy, payload.length}};
}

void log_content_drop(struct log_content *c, uint64_t index)
{
    size_t dropped = index - c->before.index;
    c->before = log_content_at(c, index);
    for (size_t i = 0; i < dropped; i++) free(c->entries[i].buf.base);
    c->count -= dropped;
    memmove(c->entries, c->entries + dropped, c->count * sizeof *c->entries);
}

void log_content_free(struct log_content *c)
{
    log_content_truncate(c, 0);
    free(c->entries);
    *c = (struct log_content){0};
}

static bool record_header_at(struct bytes file, size_t at, struct record *out)
{
    if (file.length - at < sizeof *out) return false;
    memcpy(out, file.data + at, sizeof *out);
    return out->type >= RAFT_COMMAND && out->type <= RAFT_CHANGE && out->length <= file.length - at - sizeof *out;
}

/* Returns the difference between the stored and the actual checksum, which is 0 for an intact record. */
static uint32_t syndrome_of(const uint8_t *start, uint32_t seed, const struct record *record)
{
    size_t skipped = sizeof record->checksum;
    return bytes_crc32c(seed, start + skipped, sizeof *record - skipped + record->length) ^ record->checksum;
}

static bool record_at(struct bytes file, size_t at, uint32_t seed, struct record *out)
{
    return record_header_at(file, at, out) && syndrome_of(file.data + at, seed, out) == 0;
}

/* Corrects a single damaged byte (error trapping). The CRC is linear, so running it backwards from the syndrome leaves
 * only the error once it reaches that byte. Returns false for any other damage. */
static bool correct_payload(uint8_t *payload, uint32_t length, uint32_t syndrome)
{
    for (uint32_t at = length; syndrome != 0 && at-- > 0;) {
        for (int bit = 0; bit < 8; bit++)
            syndrome = syndrome >> 31 != 0 ? (syndrome ^ CRC32C_POLYNOMIAL) << 1 | 1 : syndrome << 1;
        if (syndrome > UINT8_MAX) continue;
        payload[at] ^= (uint8_t)syndrome;
        return true;
    }
    return syndrome == 0;
}

/* Prepares `c` for the records of a segment. Returns false if the segment does not continue the log. A gap is allowed
 * if the snapshot covers it. */
static bool attach_segment(struct log_content *c, const struct header *header, uint64_t snapshot_index, bool is_first)
{
    bool follows =
        !is_first && !header->is_reset && log_content_at(c, header->before.index).term == header->before.term;
    if (!follows && !is_first && !header->is_reset && header->before.index > snapshot_index) return false;
    if (follows) return true; /* Do not truncate yet. The segment's first record may never have been written. */
    log_content_truncate(c, 0);
    c->before = header->before;
    return true;
}

/* Reads a segment's records into *out. Returns the number of bytes of the file to keep. */
static size_t read_records(struct bytes file, const char *name, const struct header *header, struct log_content *out,
                           struct entry_position *known_written, struct text_builder *problems)
{
    struct record record;
    uint32_t batch = header->batch - 1;
    size_t at = sizeof *header;
    for (; record_at(file, at, header->seed, &record); at += sizeof record + padded(record.length)) {
        if (record.index <= out->before.index || record.index > out->before.index + out->count + 1) break;
        log_content_truncate(out, record.index);
        log_content_add(out, record.term, record.type, bytes_of(file.data + at + sizeof record, record.length));
        batch = record.batch;
    }
    bool is_damaged = false;
    for (size_t later = at; later + sizeof record <= file.length; later += 8) {
        if (!record_at(file, later, header->seed, &record) || record.batch < batch + 2) continue;
        struct entry_position position = {.term = record.term, .index = record.index};
        if (log_position_is_before(*known_written, position)) *known_written = position;
        is_damaged = true;
    }
    char problem[48];
    (void)snprintf(problem, sizeof problem, "is damaged at byte %zu", at);
    if (is_damaged) disk_append_problem(problems, name, problem);
    return is_damaged ? file.length : at;
}

/* Orders segments by sequence number. If a header is damaged, falls back to the file number, which usually gives the
 * same order. */
static int by_sequence(const void *a, const void *b)
{
    const struct found *x = a, *y = b;
    if (x->is_valid && y->is_valid) return x->header.sequence < y->header.sequence ? -1 : 1;
    return x->number < y->number ? -1 : 1;
}

static bool is_valid(const struct header *header, uint64_t node)
{
    return header->magic == MAGIC && header->node == node &&
           header->checksum == bytes_crc32c(0, header, sizeof *header - sizeof header->checksum);
}

static int read_header(const struct log_files *f, struct found *found, const char *name, bool *is_unused)
{
    static const struct header zeros;
    int file = f->disk->open(f->disk->self, name, false);
    if (file < 0) return file;
    int rc = f->disk->read(f->disk->self, file, &found->header, sizeof found->header, 0);
    if (rc == -ENODATA) rc = 0; /* A file shorter than a header is treated as damaged or unused. */
    f->disk->close(f->disk->self, file);
    found->is_valid = is_valid(&found->header, f->node);
    *is_unused = memcmp(&found->header, &zeros, sizeof zeros) == 0;
    return rc;
}

/* Removes segments that were never written and stores the rest in `list`, in log order. `list` must have capacity for
 * all of `numbers`. */
static int sort_files(struct log_files *f, const struct disk_numbers *numbers, struct found *list, size_t *count,
                      struct text_builder *why)
{
    for (size_t i = 0; i < numbers->count; i++) {
        struct found found = {.number = numbers->items[i]};
        char name[NAME_BYTES];
        bool is_unused = false;
        name_of(name, found.number);
        int rc = read_header(f, &found, name, &is_unused);
        if (rc == 0 && is_unused) rc = f->disk->remove(f->disk->self, name);
        if (rc != 0) return disk_error(why, "read", name, rc);
        f->next_number = found.number + 1;
        if (found.is_valid && found.header.sequence >= f->sequence) f->sequence = found.header.sequence + 1;
        if (!is_unused) list[(*count)++] = found;
    }
    qsort(list, *count, sizeof *list, by_sequence);
    return 0;
}

/* Frees the unused end of a segment. Segments are not reused after a restart, so each restart would otherwise waste the
 * preallocated space. */
static int trim_segment(const struct log_files *f, const char *name, size_t used, struct text_builder *why)
{
    int file = f->disk->open(f->disk->self, name, false),
        rc = file < 0 ? file : f->disk->truncate(f->disk->self, file, used);
    if (file >= 0) f->disk->close(f->disk->self, file);
    return rc == 0 ? 0 : disk_error(why, "truncate", name, rc);
}

static int read_file(struct log_files *f, const struct found *found, uint64_t snapshot_index, struct log_content *out,
                     struct entry_position *known_written, struct text_builder *problems)
{
    OWNED(bytes_buffer) content = {0};
    char name[NAME_BYTES];
    name_of(name, found->number);
    int rc = disk_read_file(f->disk, name, &content);
    if (rc != 0) {
        rc = disk_error(problems, "read", name, rc);
    } else if (!found->is_valid || !attach_segment(out, &found->header, snapshot_index, f->segments_count == 0)) {
        rc = disk_quarantine(f->disk, name,
                             found->is_valid ? "does not continue the preceding log file" : "has a damaged header",
                             problems);
    } else {
        size_t used = read_records(bytes_buffer_view(&content), name, &found->header, out, known_written, problems);
        if (used < content.length) rc = trim_segment(f, name, used, problems);
        add_segment(f, (struct log_segment){.number = found->number, .before = found->header.before});
    }
    return rc;
}

int log_files_read(struct log_files *f, uint64_t snapshot_index, struct log_content *out,
                   struct entry_position *known_written, struct text_builder *problems)
{
    OWNED(disk_numbers) numbers = {0};
    size_t count = 0;
    int rc = disk_numbers_find(f->disk, PREFIX, &numbers, problems);
    struct found *list = mem_zalloc_array(numbers.count + 1, sizeof *list);
    if (rc == 0) rc = sort_files(f, &numbers, list, &count, problems);
    for (size_t i = 0; rc == 0 && i < count; i++)
        rc = read_file(f, &list[i], snapshot_index, out, known_written, problems);
    free(list);
    return rc;
}

void log_files_report_missing(const struct log_files *f, bool is_at_start, struct text_builder *problems)
{
    char name[NAME_BYTES] = "the snapshot";
    if (f->segments_count > 0) name_of(name, f->segments[is_at_start ? 0 : f->segments_count - 1].number);
    text_append_format(problems, "%sentries %s %s are missing", problems->length == 0 ? "" : "; ",
                       is_at_start ? "before" : "after", name);
}

void log_files_scan(const struct disk *disk, void (*visit)(void *arg, uint64_t index, const struct raft_entry *entry),
                    void *arg)
{
    OWNED(disk_numbers) numbers = {0};
    OWNED(text_builder) ignored = {0};
    (void)!disk_numbers_find(disk, PREFIX, &numbers, &ignored);
    for (size_t i = 0; i < numbers.count; i++) {
        OWNED(bytes_buffer) content = {0};
        struct header header; /* Even a damaged header usually has the right seed. */
        struct record record;
        char name[NAME_BYTES];
        name_of(name, numbers.items[i]);
        if (disk_read_file(disk, name, &content) != 0 || content.length < sizeof header) continue;
        memcpy(&header, content.data, sizeof header);
        for (size_t at = sizeof header; at < content.length; at += 8) {
            if (!record_header_at(bytes_buffer_view(&content), at, &record)) continue;
            struct raft_buffer payload = {content.data + at + sizeof record, record.length};
            uint32_t syndrome = syndrome_of(content.data + at, header.seed, &record);
            if (!correct_payload(payload.base, record.length, syndrome)) continue;
            visit(arg, record.index, &(struct raft_entry){.term = record.term, .type = record.type, .buf = payload});
        }
    }
}

/* ---- Scrubbing ---- */

uint64_t log_files_next_closed(const struct log_files *f, uint64_t number)
{
    uint64_t next = 0;
    for (size_t i = 0; i + (f->file >= 0) < f->segments_count; i++)
        if (f->segments[i].number > number && (next == 0 || f->segments[i].number < next)) next = f->segments[i].number;
    return next;
}

void log_files_check(const struct disk *disk, uint64_t node, uint64_t number, struct text_builder *damage)
{
    OWNED(bytes_buffer) content = {0};
    struct header header;
    struct record record;
    char name[NAME_BYTES], problem[48];
    name_of(name, number);
    int rc = disk_read_file(disk, name, &content);
    struct bytes file = bytes_buffer_view(&content), head = file;
    size_t at = 0;
    if (rc == 0 && bytes_take(&head, &header, sizeof header) && is_valid(&header, node)) {
        for (at = sizeof header; record_at(file, at, header.seed, &record);)
            at += sizeof record + padded(record.length);
        while (at < file.length && file.data[at] == 0) at++; /* Skip unused preallocated space. */
    }
    (void)snprintf(problem, sizeof problem, "is damaged at byte %zu", at);
    if (rc != 0 && rc != -ENOENT) (void)disk_error(damage, "read", name, rc);
    if (rc == 0 && (at == 0 || at < file.length)) disk_append_problem(damage, name, problem);
}
