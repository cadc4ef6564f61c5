#include "raft/member_change.h"

static enum member_step step_of(const struct member_view *view, bool is_self)
{
    bool is_member = view->id != 0, is_connected = view->connected_id != 0;
    if (is_member && view->is_removed) return is_self ? MEMBER_STEP_TRANSFER : MEMBER_STEP_REMOVE;
    if (is_self) return MEMBER_STEP_NONE;
    if (is_member && is_connected && view->connected_id != view->id)
        return view->is_blank ? MEMBER_STEP_REMOVE : MEMBER_STEP_NONE;
    if (is_member && is_connected && view->role == RAFT_STANDBY && view->is_caught_up && !view->is_spare)
        return MEMBER_STEP_PROMOTE;
    if (is_member && is_connected && view->role == RAFT_SPARE) return MEMBER_STEP_REPLICATE;
    if (!is_member && is_connected && view->is_wanted && !view->is_removed && view->is_blank) return MEMBER_STEP_ADD;
    return MEMBER_STEP_NONE;
}

enum member_step member_change_next(const struct member_view *views, size_t count, uint32_t self, uint32_t *number)
{
    enum member_step best = MEMBER_STEP_NONE;
    *number = 0;
    for (uint32_t n = 1; n < count; n++) {
        enum member_step step = step_of(&views[n], n == self);
        if (step <= best) continue;
        best = step;
        *number = n;
    }
    return best;
}
