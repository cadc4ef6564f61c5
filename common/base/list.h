/* Intrusive circular doubly linked list. Embed a node in each element and use container_of to get the element. Not
 * thread-safe. */
#pragma once

#include <stdbool.h>
#include <stddef.h>

struct list { /* Serves both as the list head and as the node in an element. */
    struct list *next;
    struct list *previous;
};

static inline void list_init(struct list *head)
{
    head->next = head;
    head->previous = head;
}
static inline bool list_is_empty(const struct list *head)
{
    return head->next == head;
}
static inline void list_insert_before(struct list *position, struct list *node)
{
    node->next = position;
    node->previous = position->previous;
    position->previous->next = node;
    position->previous = node;
}
static inline void list_append(struct list *head, struct list *node)
{
    list_insert_before(head, node);
}
static inline void list_remove(struct list *node) /* Also safe for an initialized node that is not in any list. */
{
    node->previous->next = node->next;
    node->next->previous = node->previous;
    list_init(node);
}
/* Iterates over a list. The loop body may remove `node`. */
#define LIST_EACH(node, head) \
    for (struct list *node = (head)->next, *node##_next = node->next; node != (head); \
         node = node##_next, node##_next = node->next)
