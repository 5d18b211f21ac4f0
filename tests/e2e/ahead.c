/* Preloaded, puts a process's wall clock DAYS_AHEAD days ahead, and keeps it from setting the machine's. */
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
  int failed = syscall(SYS_clock_gettime, clock, now);
  const char *days = clock == CLOCK_REALTIME ? getenv("DAYS_AHEAD") : NULL;
  if (days) now->tv_sec += atol(days) * 86400;
  return failed;
}

int clock_settime(clockid_t clock, const struct timespec *to) {
  errno = EPERM;
  return -1;
}
