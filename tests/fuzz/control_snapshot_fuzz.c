/* Fuzzes the restore of an untrusted control state snapshot, such as a backup. An accepted snapshot must survive a
 * round trip unchanged, also after it is moved to a new cluster.
 *
 * The target appends a valid checksum line. Otherwise the checksum would reject almost every input. */
#include <inttypes.h>
#include <stdio.h>

#include "common/base/macros.h"
#include "coordinator/control/apply/new_cluster.h"
#include "coordinator/control/state/snapshot.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_round_trip(struct control *control)
{
    struct bytes_buffer first = {0}, second = {0};
    control_snapshot(control, &first);
    INVARIANT(control_restore(control, bytes_buffer_view(&first)) == 0);
    control_snapshot(control, &second);
    INVARIANT(first.length == second.length && memcmp(first.data, second.data, first.length) == 0);
    bytes_buffer_free(&first);
    bytes_buffer_free(&second);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct bytes_buffer snapshot = {0};
    struct control *control = control_new();
    uint64_t lines = 0;
    char end[96];
    for (size_t i = 0; i < size; i++) lines += data[i] == '\n';
    int length = snprintf(end, sizeof end, "{\"t\":\"end\",\"lines\":%" PRIu64 ",\"hash\":\"%016" PRIx64 "\"}\n", lines,
                          bytes_hash(BYTES_HASH_SEED, data, size));
    bytes_buffer_append(&snapshot, data, size);
    bytes_buffer_append(&snapshot, end, (size_t)length);
    if (control_restore(control, bytes_buffer_view(&snapshot)) == 0) {
        check_round_trip(control);
        control_move_to_new_cluster(control, "new", 1);
        check_round_trip(control);
    }
    control_free(control);
    bytes_buffer_free(&snapshot);
    return 0;
}
