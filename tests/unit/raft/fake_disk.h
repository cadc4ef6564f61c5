/* An in-memory disk for fault injection. It can fail at a chosen operation, and a simulated power failure loses
 * unsynced data sector by sector. */
#pragma once

#include "common/base/rng.h"
#include "raft/disk.h"

#define FAKE_FILES_MAX 64

struct fake_file {
    char name[48]; /* Empty if the slot is unused or the file was removed. */
    char durable_name[48]; /* Name as of the last directory sync. Empty if the file did not exist then. */
    uint8_t *data, *durable; /* Current contents, and contents as of the last sync. */
    size_t length, durable_length;
    uint64_t inode;
};

struct fake_disk { /* Initialize with fake_disk_init() and release with fake_disk_free(). */
    struct disk disk;
    struct fake_file files[FAKE_FILES_MAX];
    uint64_t inodes;
    unsigned calls; /* Number of modifying operations so far. */
    /* Number of the first operation that fails. All later operations also fail. 0 disables failures. */
    unsigned fails_at;
};

void fake_disk_init(struct fake_disk *disk);
void fake_disk_free(struct fake_disk *disk);
void fake_disk_copy(struct fake_disk *to, const struct fake_disk *from);
/* Simulates a power failure. Synced data survives, along with a random part of the unsynced data. */
void fake_disk_cut_power(struct fake_disk *disk, struct rng *rng);
/* Returns the nth file (counting from 0) whose name starts with `prefix`, or NULL. */
struct fake_file *fake_disk_find(struct fake_disk *disk, const char *prefix, unsigned nth);
