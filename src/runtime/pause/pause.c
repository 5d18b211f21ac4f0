/* Holds a pod's namespaces: sleeps until it is told to stop, and reaps what is orphaned in its pid namespace.
 * Signals are blocked and waited for, not handled: the kernel keeps a blocked signal for PID 1, where it would
 * drop one with the default disposition. */
#include "syscall.h"

#include <signal.h>
#include <sys/wait.h>

#ifdef BARE
#define ENTRY _start
#else
#define ENTRY main
#endif

#define BIT(signal) (1UL << ((signal) - 1))
/* The kernel's set of signals has 64 bits. */
static const unsigned long set[8 / sizeof(long)] = {BIT(SIGINT) | BIT(SIGTERM) | BIT(SIGCHLD)};

int ENTRY(void) {
  call(SYS_rt_sigprocmask, SIG_BLOCK, (long)set, 0, sizeof set);
  for (;;) {
    long signal = call(SYS_rt_sigtimedwait, (long)set, 0, 0, sizeof set);
    if (signal == SIGINT || signal == SIGTERM)
      call(SYS_exit_group, 0, 0, 0, 0);
    while (call(SYS_wait4, -1, 0, WNOHANG, 0) > 0)
      ;
  }
}
