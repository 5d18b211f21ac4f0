/* Holds a pod's namespaces: sleeps until it is told to stop, and reaps what is orphaned in its pid namespace.
 * Signals are blocked and waited for, not handled: the kernel keeps a blocked signal for PID 1, where it would
 * drop one with the default disposition.
 *
 * With BARE it is built without the C library, which would add some 670 kB to every agent. */
#define _GNU_SOURCE
#include <signal.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#ifdef BARE
#define ENTRY _start
static inline long call(long number, long a, long b, long c, long d) {
#if defined(__x86_64__)
  register long n __asm__("rax") = number, r0 __asm__("rdi") = a, r1 __asm__("rsi") = b, r2 __asm__("rdx") = c, r3 __asm__("r10") = d;
  __asm__ volatile("syscall" : "+r"(n) : "r"(r0), "r"(r1), "r"(r2), "r"(r3) : "rcx", "r11", "memory");
  return n;
#elif defined(__aarch64__)
  register long n __asm__("x8") = number, r0 __asm__("x0") = a, r1 __asm__("x1") = b, r2 __asm__("x2") = c, r3 __asm__("x3") = d;
  __asm__ volatile("svc 0" : "+r"(r0) : "r"(n), "r"(r1), "r"(r2), "r"(r3) : "memory");
  return r0;
#elif defined(__arm__)
  register long n __asm__("r7") = number, r0 __asm__("r0") = a, r1 __asm__("r1") = b, r2 __asm__("r2") = c, r3 __asm__("r3") = d;
  __asm__ volatile("svc 0" : "+r"(r0) : "r"(n), "r"(r1), "r"(r2), "r"(r3) : "memory");
  return r0;
#endif
}
#else
#define ENTRY main
#define call(number, a, b, c, d) syscall(number, (long)(a), (long)(b), (long)(c), (long)(d))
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
