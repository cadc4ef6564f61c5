# Compresses the dashboard's files. The coordinator embeds both the original and the compressed versions.
file(GLOB names CONFIGURE_DEPENDS RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} *.html *.css *.js *.svg)
foreach(name ${names})
  add_custom_command(OUTPUT ${name}.gz DEPENDS ${name}
                     COMMAND gzip -9nc ${CMAKE_CURRENT_SOURCE_DIR}/${name} > ${name}.gz VERBATIM)
  list(APPEND compressed ${CMAKE_CURRENT_BINARY_DIR}/${name}.gz)
endforeach()
add_custom_target(web_assets DEPENDS ${compressed})
set(PERUN_WEB_ASSETS ${compressed} PARENT_SCOPE)
