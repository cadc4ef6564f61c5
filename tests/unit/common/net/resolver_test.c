/* Tests name lookups with the system's resolver. */
#include "common/net/resolver.h"

#include <arpa/inet.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/unit/common/net/fixture.h"
#include "tests/unit/loop_until.h"

struct answer {
    int calls, status;
    char address[INET_ADDRSTRLEN];
};

static void on_done(void *self, int status, const struct addrinfo *found)
{
    struct answer *answer = self;
    answer->calls++;
    answer->status = status;
    if (status == 0) (void)uv_ip4_name((struct sockaddr_in *)(void *)found->ai_addr, answer->address, INET_ADDRSTRLEN);
}

static bool is_answered(void *answer)
{
    return ((struct answer *)answer)->calls > 0;
}

static bool are_all_threads_paused(void *arg UNUSED)
{
    return fixture_paused_lookups() == RESOLVER_THREADS_MAX;
}

static void wait_for_release(uv_work_t *work)
{
    uv_sem_wait(work->data);
}

static void finish_loop(uv_loop_t *loop)
{
    INVARIANT(uv_run(loop, UV_RUN_DEFAULT) == 0 && uv_loop_close(loop) == 0);
}

TEST(a_lookup_completes_while_the_thread_pool_is_blocked)
{
    struct answer answer = {0};
    uv_work_t blockers[16];
    uv_loop_t loop;
    uv_sem_t release;
    INVARIANT(uv_sem_init(&release, 0) == 0 && uv_loop_init(&loop) == 0);
    for (size_t i = 0; i < ARRAY_COUNT(blockers); i++) {
        blockers[i].data = &release;
        INVARIANT(uv_queue_work(&loop, &blockers[i], wait_for_release, NULL) == 0);
    }
    (void)resolver_start(&loop, "localhost", AF_INET, on_done, &answer);
    bool is_done = loop_until(&loop, is_answered, &answer, TEST_TIMEOUT_MS);
    for (size_t i = 0; i < ARRAY_COUNT(blockers); i++) uv_sem_post(&release);
    finish_loop(&loop);
    uv_sem_destroy(&release);
    CHECK(is_done);
    CHECK_STR(answer.address, "127.0.0.1");
}

TEST(a_cancel_ends_only_a_lookup_that_waits_for_a_thread)
{
    struct answer answers[RESOLVER_THREADS_MAX + 2] = {0}, *canceled = &answers[RESOLVER_THREADS_MAX];
    struct lookup *lookups[ARRAY_COUNT(answers)];
    uv_loop_t loop;
    INVARIANT(uv_loop_init(&loop) == 0);
    fixture_pause_lookups(true);
    for (size_t i = 0; i < ARRAY_COUNT(answers); i++)
        lookups[i] = resolver_start(&loop, "localhost", AF_INET, on_done, &answers[i]);
    bool is_as_expected = loop_until(&loop, are_all_threads_paused, NULL, TEST_TIMEOUT_MS);
    resolver_cancel(lookups[0]);
    resolver_cancel(lookups[RESOLVER_THREADS_MAX]);
    is_as_expected &= canceled->calls == 0 && loop_until(&loop, is_answered, canceled, TEST_TIMEOUT_MS);
    is_as_expected &= answers[0].calls == 0;
    fixture_pause_lookups(false);
    finish_loop(&loop);
    CHECK(is_as_expected);
    for (size_t i = 0; i < ARRAY_COUNT(answers); i++) {
        CHECK_INT(answers[i].calls, 1);
        CHECK_INT(answers[i].status, &answers[i] == canceled ? UV_ECANCELED : 0);
    }
}

/* Returns the id of the thread that resolved the name, or 0 after a failure. */
static pid_t look_up(void)
{
    struct answer answer = {0};
    uv_loop_t loop;
    INVARIANT(uv_loop_init(&loop) == 0);
    (void)resolver_start(&loop, "localhost", AF_INET, on_done, &answer);
    finish_loop(&loop);
    return answer.status == 0 ? fixture_lookup_thread() : 0;
}

TEST(consecutive_lookups_use_the_same_thread_even_if_others_are_idle)
{
    struct answer answers[RESOLVER_THREADS_MAX] = {0};
    pid_t first = look_up();
    uv_loop_t loop;
    INVARIANT(first != 0 && uv_loop_init(&loop) == 0);
    fixture_pause_lookups(true);
    for (size_t i = 0; i < ARRAY_COUNT(answers); i++)
        (void)resolver_start(&loop, "localhost", AF_INET, on_done, &answers[i]);
    bool has_all_threads = loop_until(&loop, are_all_threads_paused, NULL, TEST_TIMEOUT_MS);
    fixture_pause_lookups(false);
    finish_loop(&loop);
    CHECK(has_all_threads);
    for (unsigned i = 0; i < 2 * RESOLVER_THREADS_MAX; i++) CHECK_INT(look_up(), first);
}

TEST(a_forked_child_starts_its_own_thread_which_receives_no_signals)
{
    int status = 0;
    CHECK(look_up() != 0);
    sighandler_t before = signal(SIGCHLD, SIG_DFL); /* Another test may have left it ignored. */
    pid_t child = fork();
    if (child == 0) {
        sigset_t signals;
        (void)alarm(TEST_TIMEOUT_MS / 1000);
        if (look_up() == 0) _exit(1);
        /* The signal ends the process unless all threads block it. */
        (void)sigemptyset(&signals);
        (void)sigaddset(&signals, SIGUSR2);
        (void)pthread_sigmask(SIG_BLOCK, &signals, NULL);
        (void)kill(getpid(), SIGUSR2);
        _exit(0);
    }
    pid_t ended = waitpid(child, &status, 0);
    (void)signal(SIGCHLD, before);
    CHECK_INT(ended, child);
    CHECK_INT(status, 0);
}

TEST(a_lookup_needs_only_one_free_descriptor)
{
    struct answer answer = {0};
    struct rlimit before;
    uv_loop_t loop;
    INVARIANT(uv_loop_init(&loop) == 0 && getrlimit(RLIMIT_NOFILE, &before) == 0);
    int lowest_free = dup(STDERR_FILENO);
    close(lowest_free);
    INVARIANT(setrlimit(RLIMIT_NOFILE, &(struct rlimit){(rlim_t)lowest_free + 1, before.rlim_max}) == 0);
    (void)resolver_start(&loop, "localhost", AF_INET, on_done, &answer);
    finish_loop(&loop);
    INVARIANT(setrlimit(RLIMIT_NOFILE, &before) == 0);
    CHECK_STR(answer.address, "127.0.0.1");
}

TEST(an_international_name_is_encoded)
{
    struct answer answer = {0};
    uv_loop_t loop;
    INVARIANT(uv_loop_init(&loop) == 0);
    (void)resolver_start(&loop, "127\u30020.0.1", AF_INET, on_done, &answer); /* An ideographic full stop. */
    finish_loop(&loop);
    CHECK_STR(answer.address, "127.0.0.1");
}

TEST(a_malformed_name_is_unknown)
{
    struct answer answer = {0};
    uv_loop_t loop;
    INVARIANT(uv_loop_init(&loop) == 0);
    (void)resolver_start(&loop, "\xff", AF_INET, on_done, &answer);
    finish_loop(&loop);
    CHECK_INT(answer.status, UV_EAI_NONAME);
}
