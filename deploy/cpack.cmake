# CPack runs this file, because the dependencies are known only after the build.
execute_process(COMMAND ${CMAKE_CURRENT_LIST_DIR}/dependencies ${CPACK_PERUN_BINARY} OUTPUT_VARIABLE depends
                OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
set(CPACK_DEBIAN_PACKAGE_DEPENDS "${depends}, passwd") # debian/postinst creates a user.
