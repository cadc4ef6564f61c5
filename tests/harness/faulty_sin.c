/* LD_PRELOAD library that simulates a bug in the engine. sin(1) crashes, sin(2) aborts and sin(3) never returns. */
#include <math.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>

double sin(double x)
{
    int fault = (int)x;
    if (fault != 0) (void)prctl(PR_SET_DUMPABLE, 0);
    if (fault == 1) *(volatile char *)mmap(NULL, 1, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) = 0;
    if (fault == 2) abort();
    if (fault != 3) return 0;
    for (;;) (void)pause();
}
