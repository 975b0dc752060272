/*
 * The entry point of the static runner. It starts the interpreter that is linked into the executable, and runs the
 * frozen module `__main__`. It unpacks nothing, and loads no code from the image.
 */

#include <Python.h>
#include <limits.h>
#include <nss.h>
#include <signal.h>
#include <sys/prctl.h>
#include <unistd.h>

/* The build generates both tables. */
extern const struct _frozen frozen_modules[];
extern struct _inittab extension_modules[];

/* The runner is PID 1, for which the kernel drops each signal that has no handler. Python installs its own later. */
static void exit_on_signal(int number)
{
    _exit(128 + number);
}

/* The module `_prctl` replaces ctypes, which cannot call into a static executable. */
static PyObject *set_parent_death_signal(PyObject *module, PyObject *argument)
{
    long number = PyLong_AsLong(argument);
    if (PyErr_Occurred())
        return NULL;
    return PyLong_FromLong(prctl(PR_SET_PDEATHSIG, number, 0, 0, 0));
}

static PyObject *create_prctl_module(void)
{
    static PyMethodDef functions[] = {{"set_parent_death_signal", set_parent_death_signal, METH_O}, {NULL}};
    static PyModuleDef module = {PyModuleDef_HEAD_INIT, .m_name = "_prctl", .m_methods = functions};
    return PyModuleDef_Init(&module);
}

/* For any other service in the image's /etc/nsswitch.conf, glibc would load a library of the image. */
static void use_builtin_name_services(void)
{
    __nss_configure_lookup("passwd", "files");
    __nss_configure_lookup("group", "files");
    __nss_configure_lookup("hosts", "files dns");
}

static void require(PyStatus status)
{
    if (PyStatus_Exception(status))
        Py_ExitStatusException(status);
}

/* An isolated interpreter ignores the locale and the variables PYTHON*, which are meant for the module's programs. */
static void start_interpreter(int argc, char **argv)
{
    PyPreConfig preconfig;
    PyPreConfig_InitIsolatedConfig(&preconfig);
    preconfig.utf8_mode = 1;
    require(Py_PreInitialize(&preconfig));

    PyImport_FrozenModules = frozen_modules;
    PyImport_ExtendInittab(extension_modules);
    PyImport_AppendInittab("_prctl", create_prctl_module);

    char path[PATH_MAX] = "";
    const char *executable = readlink("/proc/self/exe", path, sizeof path - 1) > 0 ? path : argv[0];
    PyConfig config;
    PyConfig_InitIsolatedConfig(&config);
    config.site_import = 0;
    config.install_signal_handlers = 1; /* This ignores SIGPIPE. */
    config.module_search_paths_set = 1; /* `sys.path` stays empty. */
    require(PyConfig_SetBytesString(&config, &config.home, "/"));
    require(PyConfig_SetBytesString(&config, &config.executable, executable));
    require(PyConfig_SetBytesArgv(&config, argc, argv));
    require(Py_InitializeFromConfig(&config));
    PySys_SetObject("frozen", Py_True);
}

int main(int argc, char **argv)
{
    signal(SIGTERM, exit_on_signal);
    signal(SIGINT, exit_on_signal);
    use_builtin_name_services();
    start_interpreter(argc, argv);
    /* The import returns only after an exception. For a SystemExit, PyErr_Print exits with the requested status. */
    PyImport_ImportFrozenModule("__main__");
    PyErr_Print();
    return 1;
}
