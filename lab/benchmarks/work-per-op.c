// Loaded into each node by work-per-op. It slows the clocks, and passes orders to callgrind.
// The clocks are a day ahead, so that waits for an absolute time do not end early.
#include <pthread.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>
enum { SLOWER = 200, SECOND = 1000000000 };
static volatile long slow_from;
__attribute__((noipa)) static int slow_clock(struct timespec *time) {
    syscall(SYS_clock_gettime, CLOCK_REALTIME, time);
    long now = time->tv_sec * SECOND + time->tv_nsec;
    if (slow_from && now > slow_from) now = slow_from + (now - slow_from) / SLOWER;
    *time = (struct timespec){now / SECOND + 86400, now % SECOND};
    return 0;
}
int clock_gettime(clockid_t clock, struct timespec *time) { return slow_clock(time); }
int epoll_wait(int fd, struct epoll_event *events, int count, int ms) {
    return epoll_pwait(fd, events, count, slow_from && ms > 0 && ms < 1000000 ? ms * SLOWER : ms, NULL);
}
static void *obey(void *unused) {
    long order, fd = atoi(getenv("ORDERS"));
    while (read(fd, &order, sizeof order) == sizeof order) {
        if (order == 0) { CALLGRIND_ZERO_STATS; }
        else if (order == 1) { CALLGRIND_DUMP_STATS; }
        else if (order == 2) { CALLGRIND_START_INSTRUMENTATION; }
        else { slow_from = order; }
        write(fd, "", 1);
    }
    return NULL;
}
__attribute__((constructor)) static void begin(void) {
    pthread_t thread;
    if (RUNNING_ON_VALGRIND) pthread_create(&thread, NULL, obey, NULL);
}
