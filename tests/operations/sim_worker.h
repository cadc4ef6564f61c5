/* A complete worker with default options inside the simulator. */
#pragma once

struct sim_worker;

/* Starts the worker "w<number>". Its state directory has the same name. */
struct sim_worker *sim_worker_new(unsigned number);
/* A worker can be freed only by closing it. The driver reverts the disk writes that this causes. */
void sim_worker_free(struct sim_worker *worker);
