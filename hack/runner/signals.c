/*
 * Makes the static runner exit if it is stopped while it unpacks itself. This file is linked into StaticX's bootloader.
 *
 * The bootloader is PID 1 in both containers of a Job, and the kernel drops each signal for which PID 1 has no handler.
 * The bootloader installs its own handlers, which replace these, only after it has unpacked and started the runner.
 * After a dropped SIGTERM, the pod would run until the end of its grace period.
 */

#include <signal.h>
#include <unistd.h>

static void stop(int number)
{
    _exit(128 + number);
}

__attribute__((constructor)) static void install_handlers(void)
{
    signal(SIGTERM, stop);
    signal(SIGINT, stop);
}
