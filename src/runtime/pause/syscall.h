/* `call` makes a system call and returns its result, or the negated errno.
 *
 * With BARE a program is built without the C library, which would add some 670 kB to every agent. */
#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifdef BARE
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
static inline long call(long number, long a, long b, long c, long d) {
  long result = syscall(number, a, b, c, d);
  return result < 0 ? -errno : result;
}
#endif
