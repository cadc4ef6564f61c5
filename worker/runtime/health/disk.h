/* Reports that a feed's journal or backlog cannot be written. */
#pragma once

struct runner;

void disk_check(struct runner *runner); /* Part of the health check of a carrier or a lone pipeline. */
