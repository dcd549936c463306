/* The life of a client: opening it, taking its results, and closing it, whether by a call, by the garbage collector or
 * at the end of its thread. */

#include "addon.h"

#include <stdlib.h>

handle *open_handle(napi_env env, napi_value value) {
    void *data = NULL;
    napi_get_value_external(env, value, &data);
    handle *self = data;
    return self && self->client ? self : NULL;
}

/* Only a client with pending requests keeps the event loop running, and is safe from the garbage collector. */
void update_busy(handle *self) {
    bool is_busy = dkc_pending(self->client) > 0;
    if (is_busy == self->is_busy) return;
    self->is_busy = is_busy;
    (is_busy ? uv_ref : uv_unref)((uv_handle_t *)&self->poll);
    (is_busy ? napi_reference_ref : napi_reference_unref)(self->env, self->on_readable, NULL);
}

static void let_go(handle *self) {
    if (--self->owners == 0) free(self);
}

static void on_poll_closed(uv_handle_t *poll) {
    handle *self = poll->data;
    /* The end of a thread waits for this, because its event loop must have no open handles. */
    napi_remove_async_cleanup_hook(self->cleanup);
    let_go(self);
}

static void shut(handle *self) {
    if (!self->client) return;
    /* libuv must stop watching the descriptor before its number can be reused. */
    uv_close((uv_handle_t *)&self->poll, on_poll_closed);
    napi_delete_reference(self->env, self->on_readable);
    dkc_close(self->client);
    self->client = NULL;
}

static void on_thread_end(napi_async_cleanup_hook_handle cleanup, void *self) {
    (void)cleanup;
    shut(self);
}

static void on_collected(napi_env env, void *self, void *hint) {
    (void)env, (void)hint;
    shut(self);
    let_go(self);
}

static void on_poll(uv_poll_t *poll, int status, int events) {
    (void)status, (void)events;
    handle *self = poll->data;
    napi_env env = self->env;
    napi_handle_scope scope;
    if (napi_open_handle_scope(env, &scope) != napi_ok) return;

    napi_value callback = NULL, error = NULL;
    bool has_thrown = false;
    napi_get_reference_value(env, self->on_readable, &callback);
    if (!callback) {
        /* The client was collected, and its finalizer has not run yet. */
        shut(self);
    } else if (napi_make_callback(env, NULL, callback, callback, 0, NULL, NULL) != napi_ok &&
               napi_is_exception_pending(env, &has_thrown) == napi_ok && has_thrown) {
        napi_get_and_clear_last_exception(env, &error);
        napi_fatal_exception(env, error);
    }
    napi_close_handle_scope(env, scope);
}

/* Hands an open client to the event loop. Returns the reply of `open`. */
static napi_value watch(napi_env env, dkc_client *client, int descriptor, napi_value callback) {
    uv_loop_t *loop = NULL;
    handle *self = calloc(1, sizeof *self);
    if (!self || napi_get_uv_event_loop(env, &loop) != napi_ok || uv_poll_init(loop, &self->poll, descriptor) != 0) {
        free(self);
        dkc_close(client);
        return failure_of(env, DKC_FAILED, 0, "the event loop cannot watch the client's descriptor");
    }
    self->client = client;
    self->env = env;
    self->poll.data = self;
    self->owners = 1;
    uv_unref((uv_handle_t *)&self->poll);

    napi_value external = NULL, timeout = NULL;
    if (napi_add_async_cleanup_hook(env, on_thread_end, self, &self->cleanup) != napi_ok ||
        napi_create_reference(env, callback, 0, &self->on_readable) != napi_ok ||
        uv_poll_start(&self->poll, UV_READABLE, on_poll) != 0 ||
        napi_create_external(env, self, on_collected, NULL, &external) != napi_ok) {
        shut(self);
        return failure_of(env, DKC_FAILED, 0, "cannot register the client with Node.js");
    }
    self->owners++;

    napi_value reply = reply_of(env, &(dkc_result){.status = DKC_OK});
    napi_create_double(env, (double)dkc_timeout_us(client), &timeout);
    napi_set_named_property(env, reply, "timeoutUs", timeout);
    napi_set_named_property(env, reply, "handle", external);
    return reply;
}

/* A copy of a string, which the caller frees. NULL after a failure. */
static char *copy_text(napi_env env, napi_value value) {
    size_t bytes = 0;
    char *text = napi_get_value_string_utf8(env, value, NULL, 0, &bytes) == napi_ok ? calloc(bytes + 1, 1) : NULL;
    if (text) napi_get_value_string_utf8(env, value, text, bytes + 1, NULL);
    return text;
}

static napi_value open_client(napi_env env, napi_callback_info info) {
    enum { ENDPOINTS, NAME, CREDENTIALS, CREDENTIALS_TEXT, TOKEN, TEXTS };
    enum { REQUESTS_MAX = TEXTS, TIMEOUT_US, ON_READABLE, ARGUMENTS };
    napi_value values[ARGUMENTS] = {0};
    napi_get_cb_info(env, info, &(size_t){ARGUMENTS}, values, NULL, NULL);

    char *texts[TEXTS];
    uint32_t requests_max = 0;
    int64_t timeout_us = 0;
    bool is_read = napi_get_value_uint32(env, values[REQUESTS_MAX], &requests_max) == napi_ok &&
                   napi_get_value_int64(env, values[TIMEOUT_US], &timeout_us) == napi_ok;
    for (int index = 0; index < TEXTS; index++) is_read &= (texts[index] = copy_text(env, values[index])) != NULL;

    dkc_options options = {
        .size = sizeof options,
        .requests_max = requests_max,
        .endpoints = texts[ENDPOINTS],
        .name = texts[NAME],
        .credentials = texts[CREDENTIALS],
        .credentials_text = texts[CREDENTIALS_TEXT],
        .token = texts[TOKEN],
        .timeout_us = (uint64_t)timeout_us,
    };
    dkc_client *client = NULL;
    int descriptor = is_read && dkc_open(&options, &client) == DKC_OK ? dkc_fd(client) : -1;
    for (int index = 0; index < TEXTS; index++) free(texts[index]);
    if (descriptor >= 0) return watch(env, client, descriptor, values[ON_READABLE]);

    napi_value reply =
        is_read ? reply_of(env, dkc_error(client)) : failure_of(env, DKC_FAILED, 0, "cannot copy the client's options");
    dkc_close(client);
    return reply;
}

/* The handle in the first argument of a call, if it is open. Stores the second argument, unless `second` is NULL. */
static handle *handle_of_call(napi_env env, napi_callback_info info, napi_value *second) {
    napi_value values[2] = {0};
    napi_get_cb_info(env, info, &(size_t){2}, values, NULL, NULL);
    if (second) *second = values[1];
    return open_handle(env, values[0]);
}

static napi_value next_reply(napi_env env, napi_callback_info info) {
    handle *self = handle_of_call(env, info, NULL);
    if (!self) return NULL;
    const dkc_result *result = dkc_next(self->client, 0);
    update_busy(self);
    return result ? take_reply(env, self->client, result) : NULL;
}

static napi_value cancel_request(napi_env env, napi_callback_info info) {
    napi_value value = NULL, result = NULL;
    int64_t tag = 0;
    handle *self = handle_of_call(env, info, &value);
    bool is_read = self && napi_get_value_int64(env, value, &tag) == napi_ok;
    napi_get_boolean(env, is_read && dkc_cancel(self->client, (uint64_t)tag) > 0, &result);
    return result;
}

static napi_value close_client(napi_env env, napi_callback_info info) {
    handle *self = handle_of_call(env, info, NULL);
    if (self) shut(self);
    return NULL;
}

static napi_value code_text(napi_env env, napi_callback_info info) {
    napi_value value = NULL, text = NULL;
    uint32_t code = 0;
    napi_get_cb_info(env, info, &(size_t){1}, &value, NULL, NULL);
    napi_get_value_uint32(env, value, &code);
    napi_create_string_utf8(env, dkc_code_text(code), NAPI_AUTO_LENGTH, &text);
    return text;
}

NAPI_MODULE_INIT() {
    const napi_property_descriptor functions[] = {
        {.utf8name = "open", .method = open_client},
        {.utf8name = "next", .method = next_reply},
        {.utf8name = "cancel", .method = cancel_request},
        {.utf8name = "close", .method = close_client},
        {.utf8name = "codeText", .method = code_text},
    };
    if (napi_define_properties(env, exports, sizeof functions / sizeof *functions, functions) != napi_ok ||
        !export_requests(env, exports)) {
        napi_throw_error(env, NULL, "cannot initialize the addon of DistributedKeyCounter");
    }
    return exports;
}
