/* Preloaded, gives a process a wall clock of its own that begins in 1970 and can be set: a board without a battery. */
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long behind;

int clock_gettime(clockid_t clock, struct timespec *now) {
  int failed = syscall(SYS_clock_gettime, clock, now);
  if (clock == CLOCK_REALTIME) {
    if (!behind) behind = now->tv_sec - 10;
    now->tv_sec -= behind;
  }
  return failed;
}

int clock_settime(clockid_t clock, const struct timespec *to) {
  struct timespec now;
  syscall(SYS_clock_gettime, clock, &now);
  behind = now.tv_sec - to->tv_sec ?: 1;
  return 0;
}
