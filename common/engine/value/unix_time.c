/* Detects the unit of a Unix time and converts it. See unix_time.h. */
#include "common/engine/value/unix_time.h"

#include "common/engine/value/operand.h"

const int64_t unix_time_units_per_second[PROGRAM_TIME_UNITS] = {
    [PROGRAM_TIME_S] = 1, [PROGRAM_TIME_MS] = 1000, [PROGRAM_TIME_US] = 1000000, [PROGRAM_TIME_NS] = 1000000000};

enum program_time_unit unix_time_detect_unit(struct value number, enum program_time_unit fallback)
{
    const int64_t min_s = TIME_PLAUSIBLE_MIN_MS / 1000, end_s = TIME_PLAUSIBLE_END_MS / 1000;
    number = operand_number(number);
    if (number.kind == VALUE_FLOAT && fabs(number.number) < 9e18) number = value_int((int64_t)number.number);
    if (number.kind != VALUE_INT || number.integer < min_s) return fallback;
    for (enum program_time_unit unit = 0; unit < PROGRAM_TIME_UNITS; unit++) {
        int64_t per_second = unix_time_units_per_second[unit];
        if (number.integer >= min_s * per_second && number.integer < end_s * per_second) return unit;
    }
    return fallback;
}

static struct value convert_integer(int64_t number, int64_t per_second)
{
    int64_t ms;
    if (per_second > 1000) return value_timestamp(number / (per_second / 1000));
    return __builtin_mul_overflow(number, per_second == 1 ? 1000 : 1, &ms) ? value_null() : value_timestamp(ms);
}

static struct value convert_float(double number, int64_t per_second)
{
    /* Round to microseconds first, because the double nearest to 1.001 s is slightly less than 1,001 ms. */
    double us = round(number * (1e6 / (double)per_second));
    return fabs(us) < 1e18 ? value_timestamp((int64_t)us / 1000) : value_null();
}

struct value unix_time_convert(struct value number, enum program_time_unit unit)
{
    number = operand_number(number);
    if (unit == PROGRAM_TIME_DETECTED) unit = unix_time_detect_unit(number, PROGRAM_TIME_MS);
    if (number.kind == VALUE_INT) return convert_integer(number.integer, unix_time_units_per_second[unit]);
    if (!value_is_number(number)) return value_null();
    return convert_float(value_as_double(number), unix_time_units_per_second[unit]);
}
